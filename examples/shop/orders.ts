/** The shop's own database, with four unpaid orders. They are never canceled or repriced. */
import { DatabaseSync } from 'node:sqlite'

export interface Order {
  readonly id: string
  /** In minor units, so 5000 is $50.00. */
  readonly amount: number
  readonly paidBy: string | null
}

const db = new DatabaseSync('shop.sqlite')
db.exec(`
  CREATE TABLE IF NOT EXISTS orders (id TEXT PRIMARY KEY, amount INTEGER NOT NULL, paid_by TEXT);
  INSERT OR IGNORE INTO orders (id, amount)
  VALUES ('order-1', 5000), ('order-2', 1200), ('order-3', 900), ('order-4', 4800)`)

export function findOrder(id: string): Order | undefined {
  return db.prepare('SELECT id, amount, paid_by AS paidBy FROM orders WHERE id = ?').get(id) as Order | undefined
}

export function markPaid(id: string, paymentId: string): void {
  db.prepare('UPDATE orders SET paid_by = ? WHERE id = ?').run(paymentId, id)
}
