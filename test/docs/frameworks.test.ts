/** Runs the server recipes of docs/addons/stripe/setup.md, each as a process. Next.js is in next.test.ts. */
// @module-tag full
import { mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { startServer } from 'billonce/testing/server'
import { createStripe } from 'billonce/testing/stripe'
import { beforeAll, describe, expect, test } from 'vitest'
import { repositoryRoot } from '../support/bundle.ts'
import { mistakesIn } from '../support/compile.ts'
import { removeTree } from '../support/files.ts'
import { findFreePort } from '../support/free-port.ts'
import { installApp } from '../support/install-app.ts'
import { nodeArguments } from '../support/node-program.ts'
import { blocksOf, textOf } from './markdown.ts'
import { expectBillingRoutes, startApp } from './served-app.ts'

const PAGE = 'docs/addons/stripe/setup.md'

function findRecipe(packageName: string): string {
  const blocks = ['ts', 'typescript'].flatMap((language) => blocksOf(textOf(PAGE), language))
  return blocks.find(({ code }) => code.includes(`from '${packageName}'`))!.code
}

/** @param user an expression that reads the signed-in user from the framework's request, `from` */
function definePayments(user: string): string {
  return `
    import { memoryJournal } from 'billonce'
    import { stripePayments } from 'billonce/stripe'
    const port = Number(process.env.PORT)
    const payments = stripePayments({
      scope: 'shop/test',
      secretKey: 'sk_test_1',
      webhookSecret: 'whsec_test',
      baseUrl: process.env.STRIPE_URL,
      returnUrl: 'https://shop.example',
      journal: memoryJournal(),
      order: (_id, _request, from: any) => (${user} === 'user=anna' ? { amount: 4800, currency: 'eur' } : undefined),
      onError: () => {},
    })
  `
}

async function expectServes(
  cwd: string,
  args: readonly string[],
  check?: (url: string) => Promise<void>,
): Promise<void> {
  const stripe = createStripe()
  const server = await startServer(stripe)
  const port = await findFreePort()
  const url = `http://127.0.0.1:${port}`
  try {
    await using _ = await startApp(args, {
      url,
      cwd,
      env: { ...process.env, PORT: String(port), STRIPE_URL: server.url },
    })
    await expectBillingRoutes(url, stripe)
    expect((await fetch(`${url}/billing/charges/order-1`)).status).toBe(404)
    await check?.(url)
  } finally {
    await server.close()
  }
}

test.each([
  ['express', 'from.get("cookie")', findRecipe('express'), `app.listen(port, '127.0.0.1')`],
  [
    'hono',
    'from.req.header("cookie")',
    // The page has only the call.
    `import { Hono } from 'hono'
    const app = new Hono().all('/billing/*', (c) => ${/In Hono, pass it on: `(.+?)`/.exec(textOf(PAGE))?.[1]})`,
    `import { answerNode } from 'billonce/inbox'
    import { createServer } from 'node:http'
    createServer((request, response) => answerNode(request, response, app.fetch)).listen(port, '127.0.0.1')`,
  ],
])('%s serves a charge, its state and a webhook', { timeout: 60_000 }, async (name, user, app, listen) => {
  // Inside the repository, so that the packages resolve.
  const folder = join(repositoryRoot, '.cache/frameworks')
  mkdirSync(folder, { recursive: true })
  writeFileSync(join(folder, `${name}.ts`), [definePayments(user), app, listen].join('\n'))
  await expectServes(folder, [...nodeArguments, `${name}.ts`])
})

/** Installs an app for the suite. The returned function type-checks a program in it, and runs that. */
function useApp(name: string): (program: string, check?: (url: string) => Promise<void>) => Promise<void> {
  let folder: string
  beforeAll(() => {
    folder = installApp(name)
    return () => removeTree(folder)
  }, 900_000)
  return async (program, check) => {
    const options = { module: 'nodenext', target: 'es2023', types: ['node'], strict: true, skipLibCheck: true }
    const config = { compilerOptions: { ...options, experimentalDecorators: true } }
    expect(mistakesIn(folder, { 'main.ts': program }, config)).toEqual([])
    await expectServes(folder, ['main.js'], check)
  }
}

describe('Fastify', { tags: 'long', timeout: 180_000 }, () => {
  const run = useApp('fastify')

  test('serves a charge, its state and a webhook, runs hooks, and leaves other routes their JSON parser', async () => {
    const rest = `
      app.addHook('preHandler', async (request, reply) => {
        Object.assign(request, { user: request.headers.cookie })
        reply.header('x-hook', 'ran')
      })
      app.post('/echo', async (request) => typeof request.body)
      await app.listen({ port, host: '127.0.0.1' })
    `

    await run([definePayments('from.user'), findRecipe('fastify'), rest].join('\n'), async (url) => {
      const json = { method: 'POST', headers: { 'content-type': 'application/json' } }
      expect(await (await fetch(`${url}/echo`, { ...json, body: '{}' })).text()).toBe('object')
      const empty = await fetch(`${url}/billing/webhook`, { method: 'POST' })
      expect(empty.status).toBe(400)
      expect(empty.headers.get('x-hook')).toBe('ran')
      expect((await fetch(`${url}/billing/`, { method: 'HEAD' })).status).toBe(404)
    })
  })
})

describe('NestJS', { tags: 'long', timeout: 180_000 }, () => {
  const run = useApp('nest')
  const listen = `await app.listen(port, '127.0.0.1')`

  test.each([
    ['Express', 'create(AppModule)'],
    ['Fastify', 'create(AppModule, new FastifyAdapter())'],
  ])('serves a charge, its state and a webhook on %s', async (_, create) => {
    const module = `
      import { Module } from '@nestjs/common'
      import { FastifyAdapter } from '@nestjs/platform-fastify'
      @Module({}) class AppModule {}
    `
    const recipe = findRecipe('@nestjs/core').replace('create(AppModule)', create)
    await run([definePayments('from.headers.cookie'), module, recipe, listen].join('\n'))
  })

  test('serves them from a controller with a guard', async () => {
    const program = `
      import { All, Controller, Module, Req, Res, UseGuards, type ExecutionContext } from '@nestjs/common'
      import { NestFactory } from '@nestjs/core'
      import type { Request, Response } from 'express'
      class UserGuard {
        canActivate(context: ExecutionContext) {
          const request = context.switchToHttp().getRequest()
          request.user = request.headers.cookie
          return true
        }
      }
      @Controller('billing') @UseGuards(UserGuard) class BillingController {
        @All('*path') handle(@Req() request: Request, @Res() response: Response) {
          payments.handleNode(request, response)
        }
      }
      @Module({ controllers: [BillingController] }) class AppModule {}
      const app = await NestFactory.create(AppModule, { rawBody: true })
    `

    await run([definePayments('from.user'), program, listen].join('\n'))
  })
})
