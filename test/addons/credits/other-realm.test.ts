import { expect, test } from 'vitest'
import { readExpiryMs } from '../../../src/addons/credits/input.ts'
import { createForeignDate } from '../../support/other-realm.ts'

test('accepts a Date from another realm as expiresAt, even in the year 9999', () => {
  const atMs = Date.UTC(9999, 0)
  expect(readExpiryMs(createForeignDate(atMs))).toBe(atMs)
})
