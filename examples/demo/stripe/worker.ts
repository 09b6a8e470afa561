/** Runs one of the programs in a child process that can be killed, and sends its status to run.ts. */
import { once } from 'node:events'
import '../worker-setup.ts'
import { checkouts, programs, purchases, refunds, type Program, type Redirect, type Status } from './programs.ts'

const { PROGRAM, TASK, PAYMENT_ID = '' } = process.env

/** A job that does not know whether the order is paid is run again, as job queues do. */
const MAX_TRIES = 3

/** run.ts plays the customer. */
const redirect: Redirect = async (url) => {
  process.send?.({ url })
  await once(process, 'message')
}

function runProgram(program: Program): Promise<Status> {
  if (TASK === 'refund') return refunds[program](PAYMENT_ID)
  if (TASK === 'checkout' || TASK === 'subscribe') return checkouts[program](purchases[TASK], redirect)
  return programs[program]()
}

let status: Status = 'unknown'
for (let tries = 0; tries < MAX_TRIES && status === 'unknown'; tries += 1) {
  // oxlint-disable-next-line no-await-in-loop -- retries are sequential
  status = await runProgram(PROGRAM as Program)
}
process.send?.(status, () => process.disconnect?.())
