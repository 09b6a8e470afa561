import { cookies } from 'next/headers'

/** A real shop reads the order from its database. */
export async function findUserOrder(packNumber: number): Promise<{ id: string; owner: string; createdAt: Date }> {
  const user = (await cookies()).get('user')
  if (!user) throw new Error('Not signed in.')
  return { id: `pack:${user.value}:${packNumber}`, owner: user.value, createdAt: new Date() }
}
