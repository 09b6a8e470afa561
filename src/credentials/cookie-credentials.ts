/**
 * Sign-in with a session cookie. A browser sends a stored write with the cookie of whoever is signed in by then, and a
 * page cannot read that cookie. So the page names the write's scope in a header, and the server compares the two.
 */
import type { Credentials } from '../core/billing-api/credentials.ts'
import { mustBe } from '../core/errors.ts'
import { SCOPE_HEADER } from '../core/model/operation/headers.ts'

/**
 * Creates the `credentials` option for a page or app that signs in with a cookie. Each request gets the cookie, also on
 * another origin, and names its scope in the header `x-billing-scope`.
 *
 * **Your server has to check that header with `matchesScope`**, or the next user who signs in can be billed.
 *
 * @param getScope returns the scope of the signed-in user, or nothing while there is none. **It must see a sign-in in
 *   another tab**, or the next user's work in an old tab is billed to the previous user
 * @throws {InvalidInputError} `getScope` is not a function
 * @example
 * const credentials = cookieCredentials(() => localStorage.getItem('scope'))
 */
export function cookieCredentials(
  getScope: () => string | null | undefined | Promise<string | null | undefined>,
): () => Promise<Credentials> {
  mustBe(typeof getScope === 'function', 'getScope', "a function that returns the signed-in user's scope")

  return async () => {
    const scope = (await getScope()) ?? ''
    return { scope, headers: { [SCOPE_HEADER]: encodeURIComponent(scope) } }
  }
}

/**
 * On your server: whether a request from `cookieCredentials` belongs to the signed-in user. If not, respond with 401
 * before you look up the idempotency key. The write then waits on the device until its user is back.
 *
 * @param request a Fetch `Request`, or a request of Node, Express or Fastify
 * @param scope built from the cookie's session, exactly as the page builds it. Nothing matches a missing one.
 * @example
 * function checkUser(request: Request, signedInScope: string | undefined) {
 *   return matchesScope(request, signedInScope) ? undefined : new Response(null, { status: 401 })
 * }
 */
export function matchesScope(
  { headers }: { readonly headers: Pick<Headers, 'get'> | Readonly<Record<string, string | string[] | undefined>> },
  scope: string | null | undefined,
): boolean {
  const named = typeof headers.get === 'function' ? headers.get(SCOPE_HEADER) : Object(headers)[SCOPE_HEADER]
  return Boolean(scope) && named === encodeURIComponent(scope ?? '')
}
