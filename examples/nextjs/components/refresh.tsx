'use client'
import { useRouter } from 'next/navigation'
import { useEffect } from 'react'

/** Renders the page again at intervals. Unlike a reload, that keeps an answer that is being written. */
export function Refresh({ everyMs, times = Infinity }: { everyMs: number; times?: number }) {
  const router = useRouter()
  useEffect(() => {
    let count = 0
    const timer = setInterval(() => (count++ < times ? router.refresh() : clearInterval(timer)), everyMs)
    return () => clearInterval(timer)
  }, [router, everyMs, times])
  return null
}
