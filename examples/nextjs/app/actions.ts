'use server'
import { redirect } from 'next/navigation'
import { getUser } from '@/lib/auth'
import { startCheckout, type Product } from '@/lib/payments'

export async function buy(product: Product, orderId: string) {
  const user = await getUser()
  redirect(user ? await startCheckout(user, product, orderId) : '/')
}
