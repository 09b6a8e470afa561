/** The module of `--config`. A process imports it only once, so it exports a thenable with the current shop's options. */
import type { BillingClientOptions } from 'billonce'

export const config: { options?: Partial<BillingClientOptions> } = {}

// oxlint-disable-next-line unicorn/no-thenable -- the command line awaits the export
export const options = { then: (resolve: (options: unknown) => void): void => resolve(config.options) }
