/** Loads re2js at its first use: it is large, and most configurations have no regular expression. */
import { createRequire } from 'node:module'
import type { RE2JS } from 're2js'

const require = createRequire(import.meta.url)
let loaded: typeof RE2JS | undefined

export function re2js(): typeof RE2JS {
  return (loaded ??= (require('re2js') as { RE2JS: typeof RE2JS }).RE2JS)
}
