/**
 * A second implementation of the ledger's rules, which shares no code with the first. Each credit is a coin of its own,
 * and the clock moves one tick at a time.
 */
import type { Call } from '../../../src/addons/credits/rules.ts'

/** The grant that a credit came from, or `undefined`. */
type Coin = ModelGrant | undefined

interface ModelGrant {
  readonly size: number
  readonly order: number
  readonly expiresAt: number
  readonly first: object
}

interface Attempt {
  status: string
  coins: Coin[]
  reported: number
  deadline: number
  readonly timeout: number
  result?: object
}

interface Debit {
  readonly kind: string
  /** What a repeat must match. */
  readonly terms?: string
  readonly first?: object
  readonly coins?: Coin[]
  readonly attempts?: Attempt[]
  /** Of a revoke: its grant, and the expired coins that it took. */
  readonly of?: ModelGrant
  readonly dead?: Coin[]
}

const CONFLICT = { error: 'OperationConflictError' }
const NOT_FOUND = { error: 'NotFoundError' }

function bySpendingOrder(one: { coin: Coin }, other: { coin: Coin }): number {
  const rank = (coin: Coin): number => (coin ? Math.min(coin.expiresAt, 1e6) * 1e3 + coin.order : 1e12)
  return rank(one.coin) - rank(other.coin)
}

/** `sort` never compares `undefined`, so the coins are wrapped. */
function sortCoins(coins: readonly Coin[]): Coin[] {
  return coins
    .map((coin) => ({ coin }))
    .toSorted(bySpendingOrder)
    .map(({ coin }) => coin)
}

export class Model {
  now = 0
  #wallet: Coin[] = []
  #owed = 0
  readonly #bin: Coin[] = []
  readonly #grants = new Map<string, ModelGrant>()
  readonly #debits = new Map<string, Debit>()
  /** The open holds, oldest first. */
  #open: Attempt[] = []

  get balance(): number {
    return this.#wallet.length - this.#owed
  }

  /** The granted credits that are neither expired nor taken. If no call creates credits, this is the balance. */
  get unaccounted(): number {
    const debits = [...this.#debits.values()]
    const taken = debits.flatMap(({ coins = [], dead = [], attempts = [] }) => [
      ...coins,
      ...dead,
      ...attempts.flatMap((attempt) => attempt.coins),
    ])
    return [...this.#grants.values()].reduce((sum, { size }) => sum + size, 0) - this.#bin.length - taken.length
  }

  tick(): void {
    this.now += 1
    this.#receive([])
    for (const attempt of this.#open) if (attempt.deadline === this.now) this.#end(attempt, 'late', attempt.reported)
  }

  call(call: Call): unknown {
    if (call.kind === 'balance') return this.#describe()
    if (call.kind === 'grant') return this.#grant(call.operationId, call.amount, call.expiresAtMs ?? Infinity)
    const debit = this.#debits.get(call.operationId)
    const store = (stored: Debit): object | undefined => {
      this.#debits.set(call.operationId, stored)
      return stored.first
    }
    const done = (status: string, amount: number) => ({ status, amount, balance: this.balance, isRepeat: false })

    if (call.kind === 'report') {
      const attempt = debit?.attempts?.[call.nr]
      if (attempt?.status !== 'open') return false
      Object.assign(attempt, { reported: call.cost, deadline: this.now + attempt.timeout })
      return true
    }
    if (debit?.kind === 'refund')
      return call.kind === 'refund' ? { ...debit.first, isRepeat: true } : { status: 'refunded' }
    if (call.kind === 'refund') {
      const coins = debit?.coins ?? debit?.attempts?.flatMap((attempt) => attempt.coins) ?? []
      this.#open = this.#open.filter((attempt) => !debit?.attempts?.includes(attempt))
      this.#bin.push(...(debit?.dead ?? []))
      this.#receive(coins)
      return store({ kind: 'refund', first: { ...done('refunded', coins.length), wasUnknown: !debit } })
    }
    if (call.kind === 'consume' || call.kind === 'revoke') {
      const terms = `${call.kind} ${call.amount} ${'grant' in call ? call.grant : ''}`
      if (debit) return debit.terms === terms ? { ...debit.first, isRepeat: true } : CONFLICT
      if (call.kind === 'consume') {
        if (call.amount > this.#wallet.length) return { status: 'insufficient', balance: this.balance }
        const coins = this.#spend(call.amount)
        return store({ kind: 'consume', terms, coins, first: done('consumed', call.amount) })
      }
      const of = this.#grants.get(call.grant)
      if (!of) return NOT_FOUND
      const { coins, dead } = this.#revoke(of, call.amount)
      return store({ kind: 'revoke', terms, of, coins, dead, first: done('revoked', coins.length) })
    }

    const attempts = debit?.attempts ?? []
    const settled = attempts.find(({ status }) => status === 'settled')
    const open = attempts.find(({ status }) => status === 'open')
    if (call.kind === 'hold') {
      if (debit && debit.kind !== 'hold') return CONFLICT
      if (settled) return { status: 'settled', cost: settled.coins.length }
      if (open) return { status: 'in-progress', retryAfterMs: open.deadline - this.now }
      if (call.max > this.#wallet.length) return { status: 'insufficient', balance: this.balance }
      const timeout = call.timeoutMs
      const attempt = {
        status: 'open',
        coins: this.#spend(call.max),
        reported: 0,
        timeout,
        deadline: this.now + timeout,
      }
      this.#open.push(attempt)
      store({ kind: 'hold', attempts: [...attempts, attempt] })
      return { status: 'held', nr: attempts.length, balance: this.balance }
    }
    const own = attempts[call.nr]
    if (!own) return NOT_FOUND
    if (settled) return { ...settled.result, isRepeat: true }
    if (call.kind === 'settle') {
      if (open && open !== own) this.#end(open, 'released', 0)
      return this.#end(own, 'settled', call.cost)
    }
    if (own.status === 'released' || own.status === 'closed') return { ...own.result, isRepeat: true }
    return this.#end(own, call.kind === 'close' ? 'closed' : 'released', call.cost)
  }

  #describe(): object {
    const next = Math.min(...this.#wallet.map((coin) => coin?.expiresAt ?? Infinity))
    const amount = this.#wallet.filter((coin) => coin?.expiresAt === next).length
    return {
      available: this.balance,
      held: this.#open.flatMap(({ coins }) => coins).length,
      nextExpiry: next === Infinity ? undefined : { amount, at: new Date(next) },
    }
  }

  #grant(id: string, size: number, expiresAt: number): object {
    const known = this.#grants.get(id)
    if (known) return known.size === size ? { ...known.first, isRepeat: true } : CONFLICT
    const grant = { size, expiresAt, order: this.#grants.size, first: {} }
    this.#grants.set(id, grant)
    const coins = Array.from({ length: size }, () => grant)
    if (expiresAt > this.now) this.#receive(coins)
    else this.#bin.push(...coins)
    const added = expiresAt > this.now ? { status: 'granted', amount: size } : { status: 'expired', amount: 0 }
    return Object.assign(grant.first, added, { balance: this.balance, isRepeat: false })
  }

  #revoke(grant: ModelGrant, amount: number | undefined): { coins: Coin[]; dead: Coin[] } {
    const earlier = [...this.#debits.values()].filter(({ of }) => of === grant)
    const allowed = grant.size - earlier.flatMap(({ coins = [], dead = [] }) => [...coins, ...dead]).length
    const [coins, dead]: [Coin[], Coin[]] = [[], []]
    for (let count = 0; count < Math.min(allowed, amount ?? Infinity); count += 1) {
      if (this.#bin.includes(grant)) dead.push(...this.#bin.splice(this.#bin.indexOf(grant), 1))
      else if (this.#wallet.includes(grant)) coins.push(...this.#wallet.splice(this.#wallet.indexOf(grant), 1))
      else if (amount !== undefined) coins.push(...this.#spend(1))
    }
    return { coins, dead }
  }

  #end(attempt: Attempt, status: string, cost: number): object {
    this.#open = this.#open.filter((other) => other !== attempt)
    if (cost > attempt.coins.length) attempt.coins.push(...this.#spend(cost - attempt.coins.length))
    else this.#receive(attempt.coins.splice(cost))
    attempt.status = status
    return (attempt.result = { status, cost, balance: this.balance, isRepeat: false })
  }

  #spend(count: number): Coin[] {
    return Array.from({ length: count }, () => {
      if (this.#wallet.length === 0) this.#owed += 1
      return this.#wallet.shift()
    })
  }

  #receive(coins: readonly Coin[]): void {
    const wallet = [...this.#wallet]
    for (const coin of [...coins.filter((one) => !one), ...sortCoins(coins.filter(Boolean))]) {
      if (this.#owed > 0) this.#owed -= 1
      else wallet.push(coin)
    }
    this.#bin.push(...wallet.filter((coin) => coin && coin.expiresAt <= this.now))
    this.#wallet = sortCoins(wallet.filter((coin) => !coin || coin.expiresAt > this.now))
  }
}
