/** Runs one of the programs in a child process that can be killed, and sends its status to run.ts. */
import { programs, refunds, type Program, type Status } from './programs.ts'

const { PROGRAM, REFUND_OF, CLOCK_AHEAD_MS } = process.env

/** A job that does not know whether the order is paid is run again, as job queues do. */
const MAX_TRIES = 3

process.on('disconnect', () => process.exit())

// Keep this process's clock in step with the fake server's.
const now = Date.now
Date.now = () => now() + Number(CLOCK_AHEAD_MS)

let status: Status = 'unknown'
for (let tries = 0; tries < MAX_TRIES && status === 'unknown'; tries += 1) {
  // oxlint-disable-next-line no-await-in-loop -- retries are sequential
  status = await (REFUND_OF ? refunds[PROGRAM as Program](REFUND_OF) : programs[PROGRAM as Program]())
}
process.send?.(status, () => process.disconnect())
