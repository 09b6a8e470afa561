import { payments } from '@/lib/billing'

export const POST = payments.handle
