/** Spans and metrics for the calls, Stripe requests and callbacks of `stripePayments`. */
import { SpanKind, SpanStatusCode } from '@opentelemetry/api'
import type { Attributes, Histogram, Meter, Tracer } from '@opentelemetry/api'
import type { PaymentEvent, PaymentStepEvent } from './events.ts'

/** Histogram boundaries in seconds, up to the 60 seconds that a callback may take. */
const BUCKETS = [0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 20, 60]

const METRICS = {
  order: ['billonce.order.duration', 'How long calls about a Stripe order took.'],
  'stripe-request': ['billonce.stripe.request.duration', 'How long requests to Stripe took.'],
  callback: ['billonce.callback.duration', 'How long callbacks such as onPaid took.'],
} as const

export function isPaymentStep(event: PaymentEvent): event is PaymentStepEvent {
  return Object.hasOwn(METRICS, event.type)
}

export function createStepRecorder(tracer: Tracer, meter: Meter): (event: PaymentStepEvent) => void {
  const histograms: Partial<Record<PaymentStepEvent['type'], Histogram>> = {}
  return (event) => {
    const { name, attributes, errorType } = describeStep(event)
    const [metric, description] = METRICS[event.type]
    const options = { unit: 's', description, advice: { explicitBucketBoundaries: BUCKETS } }
    const histogram = (histograms[event.type] ??= meter.createHistogram(metric, options))
    histogram.record(event.durationMs / 1000, attributes)

    // The event is emitted after the step has ended, so backdate the span's start by the step's duration.
    const span = tracer.startSpan(name, {
      kind: event.type === 'stripe-request' ? SpanKind.CLIENT : SpanKind.INTERNAL,
      startTime: event.atMs - event.durationMs,
      attributes: { ...attributes, ...('key' in event && { 'billonce.key': event.key }) },
    })
    if (errorType !== undefined) span.setAttribute('error.type', errorType).setStatus({ code: SpanStatusCode.ERROR })
    span.end(event.atMs)
  }
}

function describeStep(event: PaymentStepEvent): {
  name: string
  attributes: Attributes
  errorType: string | undefined
} {
  if (event.type === 'stripe-request') {
    const { method, path, status } = event
    const attributes = { 'http.request.method': method, 'url.template': path, 'http.response.status_code': status }
    // Do not mark the span as an error for expected 4xx responses, such as a decline or a cancel that comes too late.
    const isValid = status !== undefined && (status < 400 || [400, 402, 404].includes(status))
    return { name: `${method} ${path}`, attributes, errorType: isValid ? undefined : String(status ?? 'no-response') }
  }
  const { result } = event
  const errorType = result === 'error' || result === 'checking' || result === 'failed' ? result : undefined
  return event.type === 'order'
    ? { name: `order ${event.call}`, attributes: { 'billonce.call': event.call, 'billonce.result': result }, errorType }
    : { name: event.name, attributes: { 'billonce.callback': event.name, 'billonce.result': result }, errorType }
}
