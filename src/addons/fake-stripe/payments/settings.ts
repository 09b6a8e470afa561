/**
 * Applies a request's parameters to an intent. This file validates each parameter on its own; confirm-rules.ts
 * validates their combinations.
 */
import {
  checkNames,
  readChoice,
  readChoices,
  readMetadata,
  readObject,
  readString,
  requireFields,
  type Params,
} from '../form.ts'
import { type Intent, listUsableTypes, type MethodOptions } from './intents.ts'
import { TYPE_NAMES } from './methods.ts'
import { malformed } from '../errors.ts'

const CAPTURES = ['automatic', 'automatic_async', 'manual'] as const
const USAGES = ['off_session', 'on_session'] as const
/** The parameters that cannot be combined with `allowed_payment_method_types`. */
const CONFLICTS_WITH_ALLOWED_TYPES = [
  'automatic_payment_methods',
  'excluded_payment_method_types',
  'payment_method_configuration',
]

/**
 * Returns the intent with a request's changes applied. An empty string unsets a field.
 *
 * @throws {ApiError} 400
 * @see https://docs.stripe.com/api/payment_intents/create
 */
export function withSettings(before: Intent, params: Params): Intent {
  const allowed = 'allowed_payment_method_types'
  const conflicts = CONFLICTS_WITH_ALLOWED_TYPES.filter((name) => params[name] !== undefined)
  if (params[allowed] !== undefined && conflicts.length > 0) {
    const message = `You may only specify one of these parameters: ${allowed}, ${conflicts.join(', ')}.`
    throw malformed(message, { code: 'parameters_exclusive', param: allowed })
  }

  const descriptor = readString(params, 'statement_descriptor')
  if (descriptor !== undefined && descriptor.length > 22) {
    // https://docs.stripe.com/get-started/account/statement-descriptors
    throw malformed('A statement descriptor can have up to 22 characters.', { param: 'statement_descriptor' })
  }

  const set = <T>(name: string, value: T | undefined, old: T | null): T | null =>
    params[name] === undefined ? old : (value ?? null)
  const text = (name: 'customer' | 'description' | 'receipt_email' | 'statement_descriptor'): string | null =>
    set(name, readString(params, name), before[name])
  const types = (name: 'allowed_payment_method_types' | 'excluded_payment_method_types'): readonly string[] | null =>
    set<readonly string[]>(name, readChoices(params, name, TYPE_NAMES), before[name])

  const after: Intent = {
    ...before,
    allowed_payment_method_types: types('allowed_payment_method_types'),
    automatic_payment_methods: readAutomaticMethods(before, params),
    capture_method: readChoice(params, 'capture_method', CAPTURES) ?? before.capture_method,
    confirmation_method:
      readChoice(params, 'confirmation_method', ['automatic', 'manual']) ?? before.confirmation_method,
    customer: text('customer'),
    description: text('description'),
    excluded_payment_method_types: types('excluded_payment_method_types'),
    metadata: withoutEmpty({ ...before.metadata, ...readMetadata(params) }),
    payment_method_options: readMethodOptions(before, params),
    receipt_email: text('receipt_email'),
    setup_future_usage: set(
      'setup_future_usage',
      readChoice(params, 'setup_future_usage', USAGES),
      before.setup_future_usage,
    ),
    statement_descriptor: text('statement_descriptor'),
  }
  return { ...after, payment_method_types: listUsableTypes(after) }
}

function readAutomaticMethods(before: Intent, params: Params): Intent['automatic_payment_methods'] {
  const name = 'automatic_payment_methods'
  if (params['allowed_payment_method_types'] !== undefined) return { ...before[name], enabled: false }
  if (params[name] === undefined) return before[name]
  const part = readObject(params, name)
  checkNames(part, ['allow_redirects', 'enabled'], name)
  requireFields(params, name, 'enabled')
  return {
    allow_redirects: readChoice(part, 'allow_redirects', ['always', 'never'], `${name}[allow_redirects]`) ?? 'always',
    enabled: readChoice(part, 'enabled', ['true', 'false'], `${name}[enabled]`) === 'true',
  }
}

/** Reads only the options for capture and for saving the payment method. Others are ignored. */
function readMethodOptions(before: Intent, params: Params): Intent['payment_method_options'] {
  const name = 'payment_method_options'
  const part = readObject(params, name)
  checkNames(part, TYPE_NAMES, name)
  const changes = Object.keys(part).map((type): [string, MethodOptions] => {
    const given = readObject(part, type)
    const { capture_method, setup_future_usage } = { ...before[name][type], ...pickStrings(given) }
    readChoice(given, 'capture_method', ['manual'], `${name}[${type}][capture_method]`)
    readChoice(given, 'setup_future_usage', ['none', ...USAGES], `${name}[${type}][setup_future_usage]`)
    return [type, { ...(capture_method && { capture_method }), ...(setup_future_usage && { setup_future_usage }) }]
  })
  return { ...before[name], ...Object.fromEntries(changes) }
}

function pickStrings(params: Params): Record<string, string> {
  return Object.fromEntries(
    Object.entries(params).filter((pair): pair is [string, string] => typeof pair[1] === 'string'),
  )
}

/** Removes keys with an empty value. */
export function withoutEmpty(metadata: Record<string, string>): Record<string, string> {
  return Object.fromEntries(Object.entries(metadata).filter(([, value]) => value !== ''))
}
