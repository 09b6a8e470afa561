/** For `node --import`: makes every import of `billonce/stripe` fail. */
import { register } from 'node:module'

const hooks = `
  export function load(url, context, next) {
    if (url.endsWith('/addons/stripe/stripe.ts')) throw new Error('billonce/stripe was imported.')
    return next(url, context)
  }`
register(`data:text/javascript,${encodeURIComponent(hooks)}`)
