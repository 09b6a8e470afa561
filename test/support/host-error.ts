/** The body of the 402 with which Vercel responds for a disabled deployment. */
export const DISABLED_DEPLOYMENT = { error: { code: '402', message: 'Payment required' } } as const
