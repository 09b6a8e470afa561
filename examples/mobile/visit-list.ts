/** The list of visits. Rows are updated in place, so that they keep their focus and stay expanded. */
import { getSiteName } from './accounts.ts'
import { byId, element, icon, setText } from './dom.ts'
import { formatDay, formatMinutes, getStatus, formatTime } from './labels.ts'
import type { Snapshot } from './session.ts'
import type { Visit } from './visits.ts'

export interface VisitList {
  show(snapshot: Snapshot): void
}

export interface VisitActions {
  withdraw(visit: Visit): void
  sendAgain(visit: Visit): void
}

interface Item {
  readonly node: HTMLLIElement
  show(visit: Visit): void
}

export function setUpVisitList(actions: VisitActions): VisitList {
  const days = byId('days', HTMLElement)
  const empty = byId('no-visits', HTMLElement)
  const items = new Map<string, Item>()
  return {
    show({ visits, phase }) {
      empty.hidden = visits.length > 0 || phase !== 'known'
      const nowMs = Date.now()
      const groups = new Map<string, Visit[]>()
      for (const visit of visits) {
        const day = formatDay(visit.endedAtMs, nowMs)
        groups.set(day, [...(groups.get(day) ?? []), visit])
      }
      const sections = [...groups].map(([day, visits]) => {
        const section = getSection(days, day)
        setChildren(
          section.list,
          visits.map((visit) => {
            let item = items.get(visit.id)
            if (!item) items.set(visit.id, (item = createItem(visit, actions)))
            item.show(visit)
            return item.node
          }),
        )
        const total = visits
          .filter(({ status }) => status !== 'rejected' && status !== 'withdrawn')
          .reduce((sum, visit) => sum + visit.minutes, 0)
        setText(section.total, formatMinutes(total))
        return section.node
      })
      setChildren(days, sections)
    },
  }
}

function getSection(days: HTMLElement, day: string): { node: HTMLElement; list: HTMLElement; total: HTMLElement } {
  const found = [...days.children].find((child) => child instanceof HTMLElement && child.dataset['day'] === day)
  const node =
    found instanceof HTMLElement
      ? found
      : element(
          'section',
          { class: 'day', 'data-day': day },
          element('h3', {}, element('span', {}, day), element('span', { class: 'total' })),
          element('ol', {}),
        )
  const [list, total] = [node.querySelector('ol'), node.querySelector<HTMLElement>('.total')]
  if (!list || !total) throw new Error('The section has no list.')
  return { node, list, total }
}

/** Replaces the children, without touching those that are already in place. */
function setChildren(parent: Element, nodes: readonly Element[]): void {
  nodes.forEach((node, index) => {
    if (parent.children[index] !== node) parent.insertBefore(node, parent.children[index] ?? null)
  })
  while (parent.children.length > nodes.length) parent.lastElementChild?.remove()
}

function createItem({ endedAtMs, minutes, customer }: Visit, actions: VisitActions): Item {
  const badge = element('span', { class: 'badge' })
  const label = element('span', { class: 'status-label' })
  const more = element('p', {})
  const withdraw = element('button', { type: 'button', class: 'quiet' }, 'Withdraw')
  const again = element('button', { type: 'button', class: 'quiet again' }, 'Send again')
  const summary = element(
    'summary',
    {},
    badge,
    element(
      'span',
      { class: 'what' },
      element('span', { class: 'site' }, getSiteName(customer)),
      element('span', { class: 'minutes' }, formatMinutes(minutes)),
      element('span', { class: 'when' }, `${formatTime(endedAtMs)} · `, label),
    ),
    icon('chevron'),
  )
  const node = element(
    'li',
    {},
    element('details', { name: 'visit' }, summary, element('div', { class: 'more' }, more, withdraw, again)),
  )
  let shown: Visit | undefined
  withdraw.addEventListener('click', () => shown && actions.withdraw(shown))
  again.addEventListener('click', () => shown && actions.sendAgain(shown))
  return {
    node,
    show(visit) {
      shown = visit
      const now = getStatus(visit)
      if (node.dataset['look'] !== now.look) badge.replaceChildren(icon(now.look))
      node.dataset['look'] = now.look
      setText(label, now.label)
      setText(more, now.detail)
      const pressed = [withdraw, again].find((button) => button === document.activeElement)
      withdraw.hidden = now.canWithdraw !== true
      again.hidden = now.canSendAgain !== true
      // The pressed button is gone, so move the keyboard focus.
      if (pressed?.hidden) summary.focus()
    },
  }
}
