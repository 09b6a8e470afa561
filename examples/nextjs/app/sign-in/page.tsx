import { redirect } from 'next/navigation'
import { Header } from '@/components/header'
import { signInAs } from '@/lib/auth'

async function signIn(form: FormData) {
  'use server'
  const name = form.get('name')
  if (typeof name === 'string' && name.trim() !== '') await signInAs(name.trim().slice(0, 40))
  redirect('/')
}

export default function SignIn() {
  return (
    <>
      <Header />
      <main className="narrow card">
        <h1>Sign in</h1>
        <p className="muted">Any name works. Use the same one in a second browser to be one customer on two devices.</p>
        <form action={signIn}>
          <label htmlFor="name">Name</label>
          <input id="name" name="name" autoComplete="username" required maxLength={40} />
          <button>Sign in</button>
        </form>
      </main>
    </>
  )
}
