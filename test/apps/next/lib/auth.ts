import { cookies } from 'next/headers'

export async function requireUserId(): Promise<string> {
  const user = (await cookies()).get('user')
  if (!user) throw new Error('Not signed in.')
  return user.value
}
