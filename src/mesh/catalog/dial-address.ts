/**
 * The address at which a proxy dials an HTTP app that listens on all addresses (lib/dial/host-source.ts). Releases up to 0.6.0 used the
 * host's network address, where Apache's `Require local` admits the partner. A web server may have another site at 127.0.0.6, so a service
 * that such a release has exported keeps that address until its operator changes it.
 */
import { secondLoopback } from '../../lib/dial/loopback.ts'
import type { Unenforced } from '../config/entry-problems.ts'

/** Key in the `Meta` of service-defaults. Its value is `secondLoopback` or `host`. */
export const dialAddressMeta = 'isthmus-dial-address'

/** An empty value removes the setting. */
export function invalidDialAddress(meta: Readonly<Record<string, string>> | undefined): Unenforced | undefined {
  const isValid = [undefined, '', 'host', secondLoopback].includes(meta?.[dialAddressMeta])
  return isValid ? undefined : { text: `Meta.${dialAddressMeta} has an unknown value`, advice: `write "${secondLoopback}" or "host"` }
}
