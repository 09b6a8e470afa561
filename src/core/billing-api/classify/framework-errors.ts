/**
 * Reads the error bodies that web frameworks send by default. They have neither an `error` field nor problem details.
 *
 * - Laravel: `{ message, errors: { amount: ['…'] } }` (https://laravel.com/docs/validation)
 * - FastAPI: `{ detail: '…' }` or `{ detail: [{ loc, msg, type }] }` (https://fastapi.tiangolo.com/tutorial/handling-errors/)
 * - Rails, with `render json: record.errors`: `{ amount: ['…'] }`, often wrapped in `errors`
 */
import { isJsonObject } from '../../util/json.ts'
import type { JsonObject, JsonValue } from '../../util/json.ts'

/** The fields that hold an error message or nested errors, in order of priority. */
const MESSAGE_FIELDS = ['message', 'msg', 'detail', 'errors']

/** The error codes of a body, the outermost first. */
export function findCodes(body: JsonObject): string[] {
  return [body, body['detail'], body['errors']]
    .flat()
    .flatMap((error) => (isJsonObject(error) ? Object.entries(error) : []))
    .flatMap(([name, code]) => (/code$|^(type|reason)$/i.test(name) && typeof code === 'string' && code) || [])
}

/**
 * Collects the error messages of a body, the most general first. A message about one field is prefixed with that
 * field's name. Otherwise "already exists" on a `customer` field would be mistaken for "this write already exists".
 */
export function findMessages(value: JsonValue | undefined, field = '', isByField = false): string[] {
  if (typeof value === 'string') return value ? [field ? `${field}: ${value}` : value] : []
  if (Array.isArray(value)) return value.flatMap((item: JsonValue) => findMessages(item, field))
  if (!isJsonObject(value)) return []
  const path = [value['loc'] ?? value['field'] ?? field].flat().filter((part) => typeof part === 'string')
  const messages = MESSAGE_FIELDS.flatMap((name) => findMessages(value[name], path.join('.'), name === 'errors'))
  if (messages.length > 0) return messages
  return Object.entries(value).flatMap(([name, item]) =>
    isByField || Array.isArray(item) ? findMessages(item, name) : [],
  )
}
