/** What routes.ts needs from your own code. These are only types, so replace them or import your own instead. */
import type { Hono } from 'hono'
import type { Pool } from 'pg'

export declare const app: Hono
export declare const pool: Pool

/** Returns the signed-in user's `cus_…`. */
export declare function getStripeCustomer(request: Request): Promise<string | undefined>
