/** The warning for a write that may revoke access, in a cluster whose proxies may be Envoys. */
import type { ConfigEntry } from '../../../mesh/config/config-entry.ts'
import { envoyRevocationNote } from '../../../mesh/config/envoy-limits.ts'
import type { Call } from '../route.ts'

/** Only Envoys that follow this server are known here; `check` reports those of all servers. */
export function revocationNotes({ agent }: Call, kind: ConfigEntry['kind'] = 'service-intentions'): string[] {
  return (kind === 'service-intentions' || kind === 'exported-services') && agent.traffic.reports.hasEnvoys ? [envoyRevocationNote] : []
}
