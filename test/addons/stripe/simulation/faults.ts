/** The ways in which Stripe and the network fail during a history. */
import { loseRequest, loseResponse, savedFailure, status } from 'billonce/testing'
import type { Fault, FaultTarget } from 'billonce/testing'
import { INTERNAL } from './traffic.ts'
import type { World } from './world.ts'

type Condition = NonNullable<FaultTarget['when']>

const isFromShop: Condition = ({ headers }) => !(INTERNAL in headers)

/** Faults that hit single requests at the history's rate. */
export function createRandomFaults(world: World): Fault[] {
  const when: Condition = (request) => isFromShop(request) && world.random() < world.setup.faultRate / 5
  return [
    loseRequest({ when }),
    loseResponse({ when }),
    status(502, { when, afterEffect: true }),
    savedFailure(500, { when }),
    savedFailure(500, { when, afterEffect: true }),
  ]
}

/** Faults that last until a `repair` step, by name. */
export function createOutages(world: World): Record<string, Fault> {
  const when = isFromShop
  const reject = (code: string): Record<string, unknown> => ({
    error: { type: 'invalid_request_error', code, message: code },
  })
  return {
    'the secret key has expired': status(401, { when, body: reject('api_key_expired') }),
    'Stripe rejects the account': status(400, {
      kind: 'confirm',
      // Stripe replays the saved response of a key before it looks at the account.
      when: ({ key }) => isNewKey(world, key),
      body: reject('testmode_charges_only'),
    }),
    'every create gets a 500': savedFailure(500, { kind: 'create' }),
    'every create gets a 429': status(429, { kind: 'create', body: reject('rate_limit') }),
    'every create is lost': loseRequest({ kind: 'create' }),
    'every confirm gets a 500': savedFailure(500, { kind: 'confirm' }),
    'every confirm is lost': loseRequest({ kind: 'confirm' }),
    'the search is down': status(503, { kind: 'search' }),
    'every response is lost': loseResponse({ when }),
    'Stripe is unreachable': loseRequest({ when }),
    ...(world.setup.checkout && {
      'every new session gets a 500': savedFailure(500, { kind: 'create-session', when }),
      'every new session gets a 429': status(429, { kind: 'create-session', body: reject('rate_limit') }),
      'every expire is lost': loseRequest({ kind: 'expire-session' }),
      'the list of sessions is down': status(503, { kind: 'list-sessions' }),
      'the list of intents is down': status(503, { kind: 'list' }),
    }),
  }
}

export function createRefundOutage(): Fault {
  return savedFailure(500, { kind: 'refund', when: isFromShop })
}

/** An expired secret key, or a deleted customer. Stripe still replays a key under which it has stored a response. */
export function createRejection(world: World): Fault {
  const error = { type: 'invalid_request_error', code: 'resource_missing', param: 'customer' }
  const deletedCustomer = status(400, { kind: 'create', when: ({ key }) => isNewKey(world, key), body: { error } })

  return world.pick([deletedCustomer, createOutages(world)['the secret key has expired']!])
}

function isNewKey({ stripe }: World, key: unknown): boolean {
  return !stripe.ledger.requests.some((one) => one.key === key && ['executed', 'refused', 'failed'].includes(one.did))
}
