/** The settings in an entry's `Meta` or `Config` that a write keeps if it omits them. An empty string removes one. */
import { dialAddressMeta } from '../catalog/dial-address.ts'
import { sourceAddressMeta } from '../catalog/source-address.ts'
import { forwardCertsMeta } from '../config/forwarded-certs.ts'
import { redirectMeta } from '../config/gateway-entry.ts'
import { hostHeaderMeta, derivedHostMeta } from '../match/host-rewrite.ts'
import { reverseKey } from '../peering/peer-way.ts'

export const keptKeys = [
  { kind: 'service-defaults', block: 'Meta', key: sourceAddressMeta, what: 'the source address' },
  { kind: 'service-defaults', block: 'Meta', key: dialAddressMeta, what: 'the dialled address' },
  { kind: 'service-defaults', block: 'Meta', key: hostHeaderMeta, what: 'the Host header' },
  { kind: 'service-defaults', block: 'Meta', key: derivedHostMeta, what: 'the origin of the Host header' },
  { kind: 'service-defaults', block: 'Meta', key: forwardCertsMeta, what: 'the setting for forwarded certificates' },
  { kind: 'api-gateway', block: 'Meta', key: redirectMeta, what: 'the redirect to HTTPS' },
  { kind: 'proxy-defaults', block: 'Config', key: reverseKey, what: 'the setting for reverse sessions' },
] as const
