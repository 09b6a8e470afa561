'use client'
import { parseJsonEventStream, uiMessageChunkSchema } from 'ai'
import { useRouter } from 'next/navigation'
import { useRef, useState, type SubmitEvent } from 'react'
import { MAX_PROMPT_LENGTH, TOKEN_PRICE } from '@/lib/products'

export function Writer() {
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
      const response = await fetch('/answer', { method: 'POST', body: prompt, signal: request.current.signal })
      if (response.redirected) return router.push('/sign-in')
      if (!response.ok || !response.body) throw new Error(`The server responded with ${response.status}.`)
      await showAnswer(response.body)
    } catch {
      setProblem('The answer stopped early. The history shows what it has cost.')
    } finally {
      setIsWriting(false)
      router.refresh()
    }
  }

  async function showAnswer(stream: ReadableStream<Uint8Array>) {
    const reader = parseJsonEventStream({ stream, schema: uiMessageChunkSchema }).getReader()
    for (let next = await reader.read(); !next.done; next = await reader.read()) {
      if (!next.value.success) throw next.value.error
      const chunk = next.value.value
      if (chunk.type === 'text-start') router.refresh() // shows the reserved credits
      if (chunk.type === 'text-delta') setText((written) => written + chunk.delta)
      if (chunk.type === 'error') setProblem(chunk.errorText)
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
            maxLength={MAX_PROMPT_LENGTH}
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
          Credits per token: {TOKEN_PRICE.input} for the prompt, and {TOKEN_PRICE.output} for the answer.
        </p>
        <button className="secondary" hidden={!isWriting} onClick={() => request.current?.abort()}>
          Stop
        </button>
      </div>
    </section>
  )
}
