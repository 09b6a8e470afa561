'use client'
import { useRouter } from 'next/navigation'
import { useActionState } from 'react'

interface Props {
  action: () => Promise<string>
  label: string
  className?: string
  /** Hides the button, but not the sentence about its last click. */
  isHidden?: boolean
}

/** Runs an action that either redirects to Stripe, or returns a sentence that says why not. */
export function ActionButton({ action, label, className, isHidden }: Props) {
  const router = useRouter()
  const [message, submit, isPending] = useActionState(async () => {
    const result = await action()
    router.refresh() // the page may be out of date, as in an old tab
    return result
  }, '')
  return (
    <form action={submit}>
      <button className={className} disabled={isPending} hidden={isHidden}>
        {label}
      </button>
      <p role="alert">{isPending ? '' : message}</p>
    </form>
  )
}
