import { JournalUnavailableError } from 'billonce'
import { expect, test } from 'vitest'
import { withStoredWarning } from '../../../src/core/journal/journal.ts'

const details = { fault: 'full', sentByThisCall: true, entry: { key: 'k', state: 'sending' }, cause: 'disk' } as const

test('adds the warning to a copy that has the details of the error', () => {
  const error = new JournalUnavailableError('No space.', details)

  const copy = withStoredWarning(error)

  expect(copy).toMatchObject({ ...details, message: expect.stringMatching(/^No space\. .*may be stored/) })
  expect(error.message).toBe('No space.')
})

test('adds the warning only once', () => {
  const copy = withStoredWarning(new JournalUnavailableError('No space.', details))

  expect(withStoredWarning(copy)).toBe(copy)
})
