/**
 * Envoy extensions are never applied, so extensions that protect a service are refused. This file is separate from unenforced.ts, because
 * registrations need only this check.
 */
import type { ProxyConfig } from './service.ts'
import { unusableSourceAddress } from './source-address.ts'
import type { Unenforced } from '../config/entry-problems.ts'

export function refusalText({ text, advice }: Unenforced): string {
  return `a restriction would not be enforced: ${text}; ${advice}`
}

export function unenforcedExtension(extensions: readonly { name: unknown; required: unknown }[] = []): Unenforced | undefined {
  const guard = extensions.find(({ name, required }) => Boolean(required) || name === 'builtin/ext-authz')
  return (
    guard && {
      text: `EnvoyExtensions needs ${JSON.stringify(guard.name)}, but extensions are not supported`,
      advice: 'use intentions, or authorize in the app, and remove the extension',
    }
  )
}

export function unenforcedOfProxy(proxy: ProxyConfig | undefined): Unenforced | undefined {
  const extensions = proxy?.envoyExtensions?.map(each => ({ name: each['Name'], required: each['Required'] }))
  return unenforcedExtension(extensions) ?? (proxy && unusableSourceAddress(proxy))
}
