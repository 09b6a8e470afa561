'use client'
import { useRouter } from 'next/navigation'
import { useRef, useState, type SubmitEvent } from 'react'

export function Writer({ maxLength, reserve }: { maxLength: number; reserve: string }) {
  const router = useRouter()
  const [prompt, setPrompt] = useState('')
  const [text, setText] = useState('')
  const [problem, setProblem] = useState('')
  const [isWriting, setIsWriting] = useState(false)
  const request = useRef<AbortController>(null)

  async function write(event: SubmitEvent) {
    event.preventDefault()
    if (isWriting) return
    request.current = new AbortController()
    setIsWriting(true)
    setText('')
    setProblem('')
    try {
      // If the browser or a proxy sends this request again, its ID keeps it from being billed twice.
      const body = JSON.stringify({ id: crypto.randomUUID(), prompt })
      const response = await fetch('/answer', { method: 'POST', body, signal: request.current.signal })
      if (response.redirected) return router.push('/sign-in')
      if (response.status === 402) return setProblem(`You need ${reserve} credits to start. Subscribe, or buy a pack.`)
      if (!response.ok || !response.body) throw new Error(`The server responded with ${response.status}.`)
      router.refresh()
      const reader = response.body.pipeThrough(new TextDecoderStream()).getReader()
      for (let next = await reader.read(); !next.done; next = await reader.read()) {
        const { value } = next
        setText((written) => written + value)
      }
    } catch {
      setProblem('The answer stopped early. The history shows what it has cost.')
    } finally {
      setIsWriting(false)
      router.refresh()
    }
  }

  return (
    <section className="card writer">
      <h1>Write your launch announcement</h1>
      <form onSubmit={(event) => void write(event)}>
        <label htmlFor="prompt">What are you launching?</label>
        <div className="row">
          <input
            id="prompt"
            value={prompt}
            onChange={(event) => setPrompt(event.target.value)}
            placeholder="a bike repair app"
            autoComplete="off"
            maxLength={maxLength}
            required
          />
          {/* Not `disabled`, which would take the keyboard's focus away. */}
          <button aria-disabled={isWriting}>Write</button>
        </div>
      </form>
      <div className="answer" role="log" aria-label="Answer" aria-busy={isWriting}>
        {text || <span className="muted">The answer appears here. In this example, a fake model writes it.</span>}
      </div>
      <p role="alert">{problem}</p>
      <div className="row">
        <p className="muted">
          A token costs one credit. Each answer reserves {reserve}, and returns what it does not use.
        </p>
        <button className="secondary" hidden={!isWriting} onClick={() => request.current?.abort()}>
          Stop
        </button>
      </div>
    </section>
  )
}
