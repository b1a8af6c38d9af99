/** Reports who still accepts the certificates that an eviction has revoked: Envoys of this partition, and peers that have not confirmed. */
import { setTimeout as delay } from 'node:timers/promises'
import { listed } from '../../../lib/text/listed.ts'
import { accessOf, type OpenAccess } from '../../../mesh/access/open-access.ts'
import { managementAuthorizer } from '../../../mesh/acl/authorizer.ts'
import type { ProxyStream } from '../../../wire/cluster/server-link.ts'
import { peerRevocationLimits } from '../../../wire/peering/peer-revocations.ts'
import { isXdsClient } from '../../../wire/snapshots/proxy-capabilities.ts'
import type { Unconfirmed } from '../../mesh/traffic/confirm-change.ts'
import { confirmationLimits } from '../../mesh/traffic/confirmations.ts'
import { lackingPeers, type LackingPeer } from '../../mesh/traffic/peer-confirmations.ts'
import { certificateAccess, timeText } from './credentials.ts'
import type { AccessRequest } from './request.ts'
import { accessRules } from './rules.ts'
import { viewerOf } from './sharing-source.ts'

/** A peer waits `overdueMs` for a silent proxy before it answers. */
const peerTimeoutMs = 2 * confirmationLimits.overdueMs

const causes: Record<LackingPeer['reason'] | 'away', [cause: string, remedy?: string]> = {
  unable: ['runs Consul or an earlier release of isthmus'],
  away: ['is not connected', 'It gets them when it reconnects; see isthmus status.'],
  pending: ['has not confirmed the revocation', 'It may be cut off; see isthmus status.'],
  partial: ['has an Envoy, a process of an earlier release, or a proxy that has not confirmed'],
  overLimit: [`gets the revocations of only ${peerRevocationLimits.marks} tokens and nodes`],
}

/**
 * Waits for the connected peers, and records those that do not confirm as problems. `change` is the eviction in the words of its command,
 * `services` are those of the evicted workload, and `streams` those of the remaining proxies.
 */
export async function revokedAccess(
  call: AccessRequest,
  change: string,
  services: readonly string[],
  streams: readonly ProxyStream[],
): Promise<{ unconfirmed: Unconfirmed[]; open: OpenAccess[] }> {
  const { agent, unfiltered: tables } = call
  const untilMs = await agent.ca.leavesUntilMs()
  const local = acceptingProxies(call, services, streams)
  if (await agent.ca.hasUnmarkedLeaves())
    local.push({
      Text: 'certificates from before data format 7 cannot be revoked.',
      Advice: '',
      lacking: services.length > 0 ? 'sidecar' : 'maybe',
    })
  const ofPeers = (await awaitPeers(call)).map(({ peer, reason }) => {
    const [cause, remedy] = causes[reason === 'pending' && agent.peerings.isSilent(peer) ? 'away' : reason]
    const subject = call.caller.may('peering', 'read') ? `the peer ${peer}` : 'a peer'
    const canBeCalled = services.length > 0 && tables.importedServices(peer).value.length > 0
    return {
      peer,
      Text: `${subject} ${cause}, so it may accept the revoked certificates until ${timeText(untilMs)}.`,
      Advice: remedy ?? `Ask its operator to deny ${listed([...new Set(services)]) || 'the workload'} until then.`,
      lacking: canBeCalled ? ('sidecar' as const) : ('maybe' as const),
    }
  })
  const eviction = { untilMs, rootId: agent.ca.roots().value.roots.find(root => root.active)!.id }
  const records = ofPeers
    .filter(each => each.lacking !== 'maybe')
    .map(({ peer, Text, Advice }) => ({
      node: `@${peer}`,
      changes: [change],
      concerned: { services: [], meshGateways: false },
      eviction: { ...eviction, peer },
      text: Text,
      advice: Advice,
    }))
  // The eviction is stored, so the caller needs its report. A failing store is a problem of its own.
  if (records.length > 0) await agent.openRestrictions.add(records).catch(() => {})
  const open = local.length > 0 ? await certificateAccess(call, 'it', services, accessRules(tables, agent, viewerOf(call))) : []
  return { unconfirmed: [...local, ...ofPeers], open }
}

/** Lists the xDS clients, which check no revocations. One of them makes the eviction fail only if an intention lets the workload call it. */
function acceptingProxies(call: AccessRequest, services: readonly string[], streams: readonly ProxyStream[]): Unconfirmed[] {
  const rules = accessRules(call.unfiltered, call.agent, managementAuthorizer)
  const by = viewerOf(call)
  return streams
    .filter(each => each.kind === 'sidecar' && isXdsClient(each.capabilities))
    .map(({ service, node, isGateway }) => {
      const isVisible = by.allows('service', 'read', service) && by.allows('node', 'read', node)
      const canBeCalled = services.some(name => accessOf({ name }, isGateway ? '*' : service, rules).length > 0)
      return {
        Text: `${isVisible ? `the proxy of ${service} on ${node}` : 'a proxy that this token cannot read'} is an Envoy or a gRPC library, which accepts revoked certificates.`,
        Advice: canBeCalled ? "Deny the workload's service there until they expire." : '',
        lacking: canBeCalled ? 'sidecar' : 'maybe',
      }
    })
}

async function awaitPeers({ agent, unfiltered, signal }: AccessRequest): Promise<LackingPeer[]> {
  const endMs = performance.now() + peerTimeoutMs
  for (;;) {
    const lacking = lackingPeers(unfiltered)
    const isAwaited = lacking.some(({ peer, reason }) => reason === 'pending' && !agent.peerings.isSilent(peer))
    if (!isAwaited || signal.aborted || performance.now() >= endMs) return lacking
    await delay(100)
  }
}
