/** The reasons why calls still reach a drained service. */
import type { StoredPeering } from '../../../mesh/peering/peering.ts'
import type { RemainingCalls } from '../../../wire/peering/drains.ts'

export type Reason = RemainingCalls['Reason']

export const reasonTexts: Readonly<Record<Reason, string>> = {
  'no-alternative': 'no other healthy target admits these calls, or they name this one',
  'open-connection': 'a connection or request from before the drain is still open',
  routed: 'a drained name is routed to this service, which is not drained; drain it too',
  consul: 'Consul does not follow drains',
  envoy: 'Envoy does not follow drains',
  guest: 'a guest has no other target',
  edge: 'clients outside the mesh still call this gateway',
  'other-release': 'it runs a release before 0.6.0, which does not follow drains',
  unmeasured: 'an Envoy or a native app sends no traffic reports, so these calls cannot be measured',
}

/** Returns why a partner's callers may not follow a drain. */
export function obstacleOf({ guest, peerVersion }: StoredPeering): Reason | undefined {
  if (guest) return 'guest'
  if (peerVersion === undefined) return 'consul'
  return /^0\.[0-5]\./.test(peerVersion) ? 'other-release' : undefined
}
