/** Runs the group commit on a real file without the worker thread, to control exactly when a write arrives. */
import { mkdtempSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect, onTestFinished, test } from 'vitest'
import { JournalFile } from '../../../src/journals/sqlite/file.ts'
import { GroupCommit } from '../../../src/journals/sqlite/group-commit.ts'
import type { WriteTask } from '../../../src/journals/sqlite/protocol.ts'
import { removeTree } from '../../support/files.ts'

/** The values of `PRAGMA synchronous`. Only with `FULL` does a commit wait for the disk. */
const [NORMAL, FULL] = [1, 2]

const insert = (id: number, key: string): WriteTask => ({
  id,
  task: 'insert',
  row: ['api', key, 1, 'sending', null, 0, '{}', 'shop', 'charge', null, key],
  seen: [],
})
const receipt = (id: number, key: string): WriteTask => ({
  id,
  task: 'replace',
  row: ['api', key, 2, 'succeeded', 1, 0, '{}'],
  isReceipt: true,
})

test.each(['during', 'just before'])(
  'syncs an insert that arrives %s a lazy commit before acknowledging it',
  (moment) => {
    const folder = mkdtempSync(join(tmpdir(), 'billonce-'))
    const settings = {
      path: join(folder, 'journal.sqlite'),
      isNamed: true,
      busyTimeoutMs: 1000,
      allowNetworkFileSystem: false,
      isLazy: true,
    }
    const file = new JournalFile(settings)
    const arriving: WriteTask[] = []
    const answered: object[] = []
    const receive = (): void => {
      for (const task of arriving.splice(0)) writes.add(task, Infinity)
    }
    const writes = new GroupCommit(file, settings, {
      receive,
      sendResults: (results) =>
        answered.push(...results.map((result) => ({ ...result, ...file.all('PRAGMA synchronous')[0] }))),
    })
    onTestFinished(() => {
      writes.close()
      file.close()
      removeTree(folder)
    })
    writes.add(insert(1, 'order-1'), Infinity)
    writes.commit()
    writes.add(receipt(2, 'order-1'), Infinity)
    arriving.push(insert(3, 'order-2'))
    if (moment === 'just before') receive()
    while (!writes.isIdle) {
      writes.commit()
      receive()
    }

    expect(answered).toEqual([
      { id: 1, value: null, synchronous: FULL },
      { id: 2, value: true, synchronous: moment === 'during' ? NORMAL : FULL },
      { id: 3, value: null, synchronous: FULL },
    ])
  },
)
