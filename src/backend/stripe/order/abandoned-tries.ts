/** Ends the tries whose caller has died or got `checking`: each one leads to `onPaid` or `onFailed`. */
import { hasVoucherOut, judgeConfirm } from '../intent.ts'
import type { Intent } from '../intent.ts'
import { KEY_WINDOW_MS } from '../polling.ts'
import { cancelIntent } from './cancel-intent.ts'
import { offSessionCard } from './card.ts'
import { toRef, update, WAIT } from './situation.ts'
import type { Situation, Step } from './situation.ts'
import { isIn } from './state.ts'
import type { Revision, RevisionIn, Try } from './state.ts'
import { failTry, isAbandoned, isLeasedToThisRun, listOtherTries, withoutTry, withTry } from './tries.ts'

/** The next step for any abandoned try, or `undefined` if there is nothing to do about them now. */
export function settleAbandonedTries(situation: Situation): Step | undefined {
  const abandoned = listOtherTries(situation).filter(({ cardTry }) => isAbandoned(cardTry, situation))
  // Saved cards come first, because failing a page's try may end the intent that they would have paid.
  abandoned.sort((a, b) => Number(a.cardTry.savedCard === undefined) - Number(b.cardTry.savedCard === undefined))
  for (const { revision, cardTry } of abandoned) {
    const step = settleTry(revision, cardTry, situation)
    if (step) return step
  }
  return undefined
}

function settleTry(revision: Revision, cardTry: Try, situation: Situation): Step | undefined {
  const { revisions, request, stripe, nowMs } = situation
  const code = cardTry.declineCode ?? (isIn(revisions.at(-1), 'closed') ? 'canceled' : 'not-paid')
  const fail = (): Step => update(failTry(revision, cardTry, code))
  if (isIn(revision, 'ended') || cardTry.declineCode !== undefined) return fail()

  // Only the background charges a saved card. A new try supersedes it, and a reader leaves it alone.
  if (cardTry.savedCard !== undefined && request.kind !== 'resume' && request.kind !== 'pay') return undefined
  const isOnlyPayable = revisions.every((other) => other === revision || isIn(other, 'ended'))
  const savedCard = request.kind === 'resume' && isOnlyPayable ? cardTry.savedCard : undefined
  if (!isIn(revision, 'open')) {
    if (savedCard === undefined) return fail()
    return isLeasedToThisRun(cardTry, situation)
      ? { kind: 'create', draft: revision }
      : takeOver(revision, cardTry, situation)
  }

  const intent = stripe.intents.get(revision.state.intentId)
  if (!intent) return { kind: 'retrieve', ref: toRef(revision) }
  if (revision.state.phase === 'processing') return update(withoutTry(revision, cardTry))
  // Within the key window, another confirm only replays the first one. After it, a card that Stripe has tried would be
  // charged anew, perhaps after its caller was told "declined" by a journal that has since been lost.
  const isRecent = nowMs - cardTry.beganAtMs < KEY_WINDOW_MS
  const mayConfirm = isRecent || intent.status === 'requires_confirmation' || stripe.confirmed?.tryId === cardTry.id
  if (savedCard !== undefined && mayConfirm) return confirmSavedCard(revision, cardTry, savedCard, intent, situation)
  if (!cardTry.isSent) return fail()
  const mayCustomerFinish = intent.status === 'requires_action' && (isRecent || hasVoucherOut(intent))
  if (mayCustomerFinish && request.kind !== 'pay') return undefined
  // Nobody saw the response to its confirm. It may be delayed, or Stripe may complete it later after a 500
  // (https://docs.stripe.com/error-low-level#server-errors). Only canceling the intent makes the failure final.
  return cancelIntent(revision, situation)
}

function confirmSavedCard(
  revision: RevisionIn<'open'>,
  cardTry: Try,
  savedCard: string,
  intent: Intent,
  situation: Situation,
): Step | undefined {
  const { confirmed } = situation.stripe
  if (confirmed?.tryId !== cardTry.id || confirmed.intentId !== intent.id) {
    if (!isLeasedToThisRun(cardTry, situation) || !cardTry.isSent) return takeOver(revision, cardTry, situation)
    return { kind: 'confirm', ref: toRef(revision), card: offSessionCard(savedCard) }
  }
  const outcome = judgeConfirm(confirmed.result, intent)
  if (outcome.kind === 'retry') return WAIT
  if (outcome.kind === 'answer')
    return 'code' in outcome.answer ? update(failTry(revision, cardTry, outcome.answer.code)) : undefined
  // `not-tried` is certain, and canceling could interrupt a customer's 3-D Secure.
  if (confirmed.result.kind === 'not-tried') return update(failTry(revision, cardTry, 'not-paid'))
  return cancelIntent(revision, situation)
}

function takeOver(revision: Revision, cardTry: Try, { lease, nowMs }: Situation): Step {
  const taken = { ...cardTry, lease, isReleased: false, isSent: isIn(revision, 'open') }
  return update({ ...withTry(revision, taken), lastTryAtMs: nowMs })
}
