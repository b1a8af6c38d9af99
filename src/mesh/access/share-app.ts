/** Computes the config entries of `share --app`: those of the share, and the service-defaults with the app's protocol and Host header. */
import { parseAppUrl } from '../catalog/app-url.ts'
import { type App, appPortOf, registeredUrl } from '../catalog/managed-service.ts'
import type { ProxyConfig } from '../catalog/service.ts'
import type { ServiceDefaults } from '../config/config-entry.ts'
import { forwardCertsMeta } from '../config/forwarded-certs.ts'
import { isHttpLike } from '../config/protocol.ts'
import { isSameName } from '../names/service-name.ts'
import { defaultsOf } from '../sharing/share-members.ts'
import type { PeerCaller, ShareEntries, ShareEntry, ShareTerms } from '../sharing/shares.ts'
import { metaWithSettings, share } from './share.ts'

export interface SharedApp {
  service: string
  app: App
  /** The sidecar's present settings; undefined for a new app. */
  before: ProxyConfig | undefined
  /** True if the service has instances on other hosts. */
  hasOtherInstances?: boolean
}

/** The service-defaults come first in the result. */
export function shareApp(
  entries: ShareEntries,
  shared: SharedApp,
  callers: readonly PeerCaller[],
  terms: ShareTerms,
): [ServiceDefaults, ...ShareEntry[]] {
  const stored = defaultsOf(entries, shared.service)
  const { protocol } = parseAppUrl(shared.app.url)
  // An app that already gets requests may rely on the certificates, so only a new one loses them by default.
  const getsRequests = isHttpLike(entries.protocol(shared.service)) && (shared.before !== undefined || shared.hasOtherInstances === true)
  const isNew = isHttpLike(protocol) && !getsRequests && stored.meta?.[forwardCertsMeta] === undefined
  const meta = metaWithSettings(stored, { ...terms, forwardCerts: terms.forwardCerts ?? (isNew ? false : undefined) })
  const defaults = { ...stored, protocol, meta }
  const isApp = (name: string) => isSameName(name, shared.service)
  const changed: ShareEntries = {
    ...entries,
    defaults: name => (isApp(name) ? defaults : entries.defaults(name)),
    protocol: name => (isApp(name) ? protocol : entries.protocol(name)),
  }
  return [defaults, ...share(changed, [shared.service], callers, { ...terms, hostHeader: undefined, forwardCerts: undefined })]
}

/** True for a new app, and for one at another address or site. */
export function hasMoved({ app, before }: SharedApp): boolean {
  const { port, site } = parseAppUrl(app.url)
  if (before?.localServiceAddress !== app.address || appPortOf(before) !== port) return true
  const former = registeredUrl(before)
  return former !== undefined && former.site !== site
}
