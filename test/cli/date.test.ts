/** `--from` and `--to` must select the same entries in every time zone. */
import { afterEach, beforeEach, describe, expect, test, vi } from 'vitest'
import { parseDateMs } from '../../src/cli/input/flags.ts'

describe.each(['Asia/Tokyo', 'America/Los_Angeles'])('parseDateMs in the time zone %s', (zone) => {
  beforeEach(() => {
    vi.stubEnv('TZ', zone)
    if (new Date().getTimezoneOffset() === 0) throw new Error('The time zone did not change.')
  })
  afterEach(() => void vi.unstubAllEnvs())

  test.each([
    ['2026-11-01', '2026-11-01T00:00Z'],
    ['2026-11-01 ', '2026-11-01T00:00Z'],
    [' 2026-11-01\r', '2026-11-01T00:00Z'],
    ['2026-11-01 (Sun)', '2026-11-01T00:00Z'],
    ['2026-11-01, Sunday', '2026-11-01T00:00Z'],
    ['2026-11-01 Sun 10:00', '2026-11-01T10:00Z'],
    ['2026-11-01T00:00', '2026-11-01T00:00Z'],
    ['2026-11-01T00:00:00.123456', '2026-11-01T00:00:00.123Z'],
    ['2026-11-01 00:00:00', '2026-11-01T00:00Z'],
    ['2026-11-01 10:00 PM', '2026-11-01T22:00Z'],
    ['2026-11-01T00:00Z ', '2026-11-01T00:00Z'],
    ['2026-11-01T00:00:00+01:00', '2026-10-31T23:00Z'],
    ['2026-11-01 00:00:00.123456-05', '2026-11-01T05:00:00.123Z'],
    ['2026-11-01 00:00 GMT+0100 (CET)', '2026-10-31T23:00Z'],
    ['2026-11-01 EST', '2026-11-01T05:00Z'],
  ])('parses %j as %s', (given, moment) => {
    expect(parseDateMs(given)).toBe(Date.parse(moment))
  })
})

test.each(['2026-11-31', '2026-13-01', '2026-11-011', '2026-11-01 10:00 CET', '2026-11-01T25:00', 'last week', ''])(
  'rejects the invalid date %j',
  (given) => {
    expect(parseDateMs(given)).toBeUndefined()
  },
)
