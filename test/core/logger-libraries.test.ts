// @module-tag full
import { once } from 'node:events'
import { PassThrough } from 'node:stream'
import { setLogger } from 'billonce'
import pino from 'pino'
import { afterEach, expect, test } from 'vitest'
import { createLogger, transports } from 'winston'
import { writeLog } from '../../src/core/util/logger.ts'

afterEach(() => setLogger(undefined))

const LOGGERS = {
  pino: (stream: PassThrough) => pino(stream),
  winston: (stream: PassThrough) => createLogger({ transports: [new transports.Stream({ stream })] }),
}

test.each(Object.entries(LOGGERS))('%s keeps the message and the error', async (_, create) => {
  const stream = new PassThrough()
  const error = new Error('The database is away.')
  setLogger(create(stream))

  writeLog('error', 'billonce: a handler failed for %s:', error)

  const line = JSON.parse(String(await once(stream, 'data'))) as object
  expect(Object.values(line)).toContain(`billonce: a handler failed for %s: ${error.stack}`)
})
