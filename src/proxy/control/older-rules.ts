/**
 * A client agent that restarts while no server answers sends the snapshot on its disk, which may be older than the one that a running proxy has. Taking it
 * would undo a deny.
 */
import type { Resource, Self, SyncMarker } from '../../mesh/plan/snapshot.ts'

type Resources = ReadonlyMap<string, Resource>

/** True for an unconfirmed snapshot from before `revision` with other rules. With the same rules it is taken: that agent knows the health of its own host. */
export function hasOlderRules(offered: Resources, sync: SyncMarker, held: Resources, revision: number): boolean {
  return Boolean(sync.ageMs) && sync.revision < revision && rulesOf(offered) !== rulesOf(held)
}

/** Without what the agent corrects by the checks of its host. */
function rulesOf(resources: Resources): string {
  const accessOf = ({
    defaultAction,
    inboundPeers,
    inboundPartitions,
    protocol,
    expose,
    incomingTls,
    outgoingTls,
    hidesClientCert,
    requestNormalization,
  }: Self) =>
    JSON.stringify([
      defaultAction,
      inboundPeers,
      inboundPartitions,
      protocol,
      expose,
      incomingTls,
      outgoingTls,
      hidesClientCert,
      requestNormalization,
    ])
  return [...resources]
    .filter(([, { kind }]) => kind !== 'endpoints')
    .map(([key, each]) => `${key} ${each.kind === 'self' && each.value ? accessOf(each.value) : each.version}`)
    .sort()
    .join('\n')
}
