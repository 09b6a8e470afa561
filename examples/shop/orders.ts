/** The shop's own database, with four unpaid orders. */
import { DatabaseSync } from 'node:sqlite'
import type { Invoice, InvoicePayment } from 'billonce/invoices'

const db = new DatabaseSync('shop.sqlite')
db.exec(`
  CREATE TABLE IF NOT EXISTS orders (
    id TEXT PRIMARY KEY,
    amount INTEGER NOT NULL, -- in minor units, so 5000 is $50.00
    currency TEXT NOT NULL DEFAULT 'usd',
    status TEXT NOT NULL DEFAULT 'open',
    paymentMethod TEXT,
    paymentId TEXT
  );
  INSERT OR IGNORE INTO orders (id, amount)
  VALUES ('order-1', 5000), ('order-2', 1200), ('order-3', 900), ('order-4', 4800)`)

export function findOrder(id: string): Invoice | undefined {
  return db.prepare('SELECT * FROM orders WHERE id = ?').get(id) as Invoice | undefined
}

export function saveCard(id: string, card: string): void {
  db.prepare("UPDATE orders SET paymentMethod = ? WHERE id = ? AND status = 'open'").run(card, id)
}

/** Changes nothing if the order was canceled or repriced during the payment. */
export function markPaid(id: string, { paymentId, amount }: InvoicePayment): void {
  const sql = "UPDATE orders SET status = 'paid', paymentId = ? WHERE id = ? AND status = 'open' AND amount = ?"
  db.prepare(sql).run(paymentId, id, amount)
}
