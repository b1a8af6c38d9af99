/**
 * Loads http-proxy without a deprecation warning. Its last version, 1.18, reads `util._extend`, which Node has deprecated (DEP0060) and
 * which does the same as `Object.assign`. While http-proxy loads, `Object.assign` takes its place.
 */
import { createRequire } from 'node:module'
import util from 'node:util'
import type HttpProxy from 'http-proxy'

function load(): typeof HttpProxy {
  const original = Object.getOwnPropertyDescriptor(util, '_extend')
  Object.defineProperty(util, '_extend', { value: Object.assign, configurable: true, enumerable: true, writable: true })
  try {
    return createRequire(import.meta.url)('http-proxy') as typeof HttpProxy
  } finally {
    if (original) Object.defineProperty(util, '_extend', original)
    else Reflect.deleteProperty(util, '_extend')
  }
}

let loaded: typeof HttpProxy | undefined

/** Loaded at first use, because few proxies expose a path. */
export const httpProxy = (): typeof HttpProxy => (loaded ??= load())
