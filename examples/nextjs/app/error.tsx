'use client'
import { Header } from '@/components/header'

export default function ErrorPage() {
  return (
    <>
      <Header />
      <main className="narrow card">
        <h1>Something went wrong</h1>
        <p className="muted">We could not finish this request. If you have just paid, please don't pay again.</p>
        <a href="/">Go to your account</a>
      </main>
    </>
  )
}
