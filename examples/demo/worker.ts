/** Runs one of the programs in a process of its own, which can be killed. Tells run.ts what the program says. */
import { programs, refunds, type Program, type Says } from './programs.ts'

const { PROGRAM, REFUND_OF, CLOCK_AHEAD_MS } = process.env

/** A job that does not know whether the order is paid is run again, as job queues do. */
const MOST_TRIES = 3

process.on('disconnect', () => process.exit())

// After a day at Stripe, it is the next day here too.
const now = Date.now
Date.now = () => now() + Number(CLOCK_AHEAD_MS)

let says: Says = 'unknown'
for (let tries = 0; tries < MOST_TRIES && says === 'unknown'; tries += 1) {
  // oxlint-disable-next-line no-await-in-loop -- one try after the other
  says = await (REFUND_OF ? refunds[PROGRAM as Program](REFUND_OF) : programs[PROGRAM as Program]())
}
process.send?.(says, () => process.disconnect())
