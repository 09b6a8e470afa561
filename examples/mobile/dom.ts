/** Small helpers for plain pages. */

export function byId<T extends Element>(id: string, type: abstract new (...args: never[]) => T): T {
  const found = document.getElementById(id)
  if (!(found instanceof type)) throw new Error(`The page has no ${id}`)
  return found
}

/** Creates an element. Strings become text nodes, never markup. */
export function element<Name extends keyof HTMLElementTagNameMap>(
  name: Name,
  attributes: Readonly<Record<string, string>>,
  ...children: readonly (Node | string)[]
): HTMLElementTagNameMap[Name] {
  const node = document.createElement(name)
  for (const [attribute, value] of Object.entries(attributes)) node.setAttribute(attribute, value)
  node.append(...children)
  return node
}

/** An icon from index.html. It is hidden from screen readers, because a label stands beside it. */
export function icon(name: string): SVGSVGElement {
  const svg = document.createElementNS('http://www.w3.org/2000/svg', 'svg')
  const use = document.createElementNS('http://www.w3.org/2000/svg', 'use')
  use.setAttribute('href', `#i-${name}`)
  svg.setAttribute('class', 'icon')
  svg.setAttribute('aria-hidden', 'true')
  svg.append(use)
  return svg
}

/** Skips unchanged text, which a screen reader would announce again. */
export function setText(node: Element, text: string): void {
  if (node.textContent !== text) node.textContent = text
}

const DOUBLE_TAP_MS = 400
let tapTimer: ReturnType<typeof setTimeout> | undefined

/** Call this when a tap replaces what is on the screen. A double tap would otherwise press whatever is there now. */
export function ignoreSecondTap(): void {
  document.body.classList.add('ignores-taps')
  clearTimeout(tapTimer)
  tapTimer = setTimeout(() => document.body.classList.remove('ignores-taps'), DOUBLE_TAP_MS)
}

/** Prevents overlapping runs. Calls during a run share one follow-up run. */
export function coalesce(run: () => Promise<void>): () => Promise<void> {
  let running: Promise<void> | undefined
  let next: Promise<void> | undefined
  const begin = (): Promise<void> => {
    running = run().finally(() => (running = undefined))
    return running
  }
  return () => {
    if (!running) return begin()
    next ??= running.then(
      () => ((next = undefined), begin()),
      () => ((next = undefined), begin()),
    )
    return next
  }
}
