/** The ways in which an application delivers its writes. */
import { join } from 'node:path'
import { createBillingClient } from 'billonce'
import type { BillingClient, ResumeOptions } from 'billonce'
import { deliverAll, DeliveryIncompleteError } from 'billonce/admin'
import { createTenants } from 'billonce/tenants'
import type { TenantsOptions } from 'billonce/tenants'
import { expect } from 'vitest'
import { MINUTE_MS } from '../../src/core/util/time.ts'
import { billonce } from '../cli/cli.ts'
import type { CliResult } from '../cli/cli.ts'
import { config } from './billonce.config.ts'

export type Work<T> = (billing: BillingClient) => Promise<T>

export interface Worker {
  /** Runs application code. */
  run<T>(scope: string, work: Work<T>): Promise<T>
  /** Gives the worker one turn: a run of its cron job, or a few minutes of background delivery. */
  deliver(): Promise<unknown>
  close(): Promise<unknown>
}

type OpenWorker = (options: TenantsOptions, scopes: readonly string[]) => Worker

/** Enough for a poll that starts a search, and for one that sends what it has cleared. */
const BACKGROUND_TURN_MS = 3 * MINUTE_MS

export const DRIVERS = {
  'start()': (options, scopes) => {
    const clients = new Map(scopes.map((scope) => [scope, createBillingClient({ ...options, scope })]))
    for (const client of clients.values()) client.start()

    return {
      run: (scope, work) => work(clients.get(scope)!),
      deliver: waitForBackground,
      close: () => Promise.all(Array.from(clients.values(), (client) => client.close({ withinMs: 0 }))),
    }
  },

  'resume()': resumeEachScope({}),
  'resume() with a time limit': resumeEachScope({ timeLimitMs: 50_000 }),

  deliverAll: runForEachScope(async (billing) => {
    await deliverAll(billing, { timeLimitMs: MINUTE_MS }).catch((error: unknown) => {
      expect(error).toBeInstanceOf(DeliveryIncompleteError)
    })
  }),

  'tenants.start()': (options) => {
    const tenants = createTenants(options)
    tenants.start()

    return {
      run: (scope, work) => work(tenants.client(scope)),
      deliver: waitForBackground,
      close: () => tenants.close({ withinMs: 0 }),
    }
  },

  'tenants.resume()': (options) =>
    createCronWorker(options, async () => {
      await using tenants = createTenants(options)
      await tenants.resume()
    }),

  'billonce resume': (options) =>
    createCronWorker(options, async () => {
      const { code, stderr } = await runCommand(options, 'resume')
      expect([0, 1], stderr).toContain(code)
    }),
} satisfies Record<string, OpenWorker>

export type Driver = keyof typeof DRIVERS

export function runCommand(options: TenantsOptions, ...args: string[]): Promise<CliResult> {
  config.options = options
  return billonce([...args, '--config', join(import.meta.dirname, 'billonce.config.ts')])
}

export async function runInFreshClient<T>(options: TenantsOptions, scope: string, work: Work<T>): Promise<T> {
  await using billing = createBillingClient({ ...options, scope })
  return await work(billing)
}

function createCronWorker(options: TenantsOptions, deliver: Worker['deliver']): Worker {
  return { run: (scope, work) => runInFreshClient(options, scope, work), deliver, close: async () => {} }
}

function runForEachScope(job: Work<unknown>): OpenWorker {
  return (options, scopes) =>
    createCronWorker(options, () => Promise.all(scopes.map((scope) => runInFreshClient(options, scope, job))))
}

function resumeEachScope(options: ResumeOptions): OpenWorker {
  return runForEachScope((billing) => billing.resume(options))
}

function waitForBackground(): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, BACKGROUND_TURN_MS))
}
