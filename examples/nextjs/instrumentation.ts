export async function register() {
  // Next.js loads other modules only when a route needs them, so `payments.start()` would not run at boot.
  if (process.env['NEXT_RUNTIME'] === 'nodejs') await import('./lib/payments')
}
