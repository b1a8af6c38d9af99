/** GET /v1/isthmus/status: groups the shares, imports, last calls and problems by partner. It decides nothing about access itself. */
import { resolvedPorts } from '../../../../../wire/sharing/resolved-name.ts'
import { compareText } from '../../../../../lib/collections/order.ts'
import { hostPort } from '../../../../../lib/net/address.ts'
import { encode } from '../../../../../lib/shape.ts'
import type { Permission } from '../../../../../mesh/acl/permission.ts'
import { allowedOrigins } from '../../../../../mesh/catalog/managed-service.ts'
import { hostWideMeta, isHostOfUp } from '../../../../../mesh/catalog/single-host.ts'
import { siteUrl } from '../../../../../mesh/names/partner-sites.ts'
import { hostWideNames, type ImportRow } from '../../../../../wire/sharing/imports.ts'
import { isSameName } from '../../../../../mesh/names/service-name.ts'
import { partnerMeta } from '../../../../../mesh/peering/partner-meta.ts'
import { type StoredPeering, isAway } from '../../../../../mesh/peering/peering.ts'
import { Problem } from '../../../../../mesh/diagnostics/traffic-summary.ts'
import { partnerStateOf, statusPath, type PartnerStatus, type Status, type StatusProblem } from '../../../../../wire/views/status.ts'
import { withPending } from '../../../../state/catalog/pending-changes.ts'
import { describeCertificate } from '../../../../mesh/peering/guest-certificates.ts'
import { appRows } from '../../../../mesh/sharing/apps.ts'
import { importRows } from '../../../../mesh/sharing/import-rows.ts'
import { sharingView } from '../../../../mesh/sharing/sharing-view.ts'
import { listenOf, peerProtocol } from '../../../../mesh/snapshots/upstreams.ts'
import { listShares, viewerOf, sharingSource } from '../../../../operations/access/sharing-source.ts'
import { permissions } from '../../needs.ts'
import { json } from '../../reply.ts'
import { type Call, route } from '../../route.ts'

type StatusCall = Pick<Call, 'agent' | 'unfiltered' | 'caller'>

export const readsStatus = (): Permission[] => [
  { resource: 'mesh', access: 'read' },
  { resource: 'peering', access: 'read' },
]

export async function readStatus(call: StatusCall): Promise<Status> {
  const { agent, unfiltered } = call
  const [causes, observed] = await Promise.all([agent.traffic.causes(viewerOf(call)), agent.observations.list()])
  const problems = causes.map(each => encode(Problem, each) as StatusProblem)
  const ofPeers = Map.groupBy(problems, each => each.Peer)
  const unserved = new Map(causes.flatMap(each => (each.kind === 'share-down' ? [[each.service, `${each.text}; ${each.advice}`]] : [])))
  const lastCalls = Map.groupBy(
    observed
      .filter(({ service }) => viewerOf(call).allows('service', 'read', service))
      .flatMap(({ service, lastCalls: calls = [] }) => calls.map(each => Object.assign({ service }, each))),
    each => each.peeringId,
  )
  const shares = Map.groupBy(await listShares(call), row => row.Peer)
  const imports = Map.groupBy(importRows(unfiltered), row => row.Peer)
  const upstreams = Map.groupBy(imports.size > 0 ? peerUpstreams(call) : [], each => each.destination)
  const hosts = unfiltered.gateways().value.flatMap(({ node }) => (isHostOfUp(node.meta) ? node.node : []))
  const hasHostWideNames = unfiltered.gateways().value.some(({ node }) => node.meta?.[hostWideMeta])
  const names = new Set([...unfiltered.peerings().value.map(each => each.name), ...shares.keys(), ...imports.keys()])
  names.delete('*')
  // Entries that all members of a group share also name this cluster.
  if (!unfiltered.peering(agent.config.datacenter).value) names.delete(agent.config.datacenter)

  const partner = async (name: string): Promise<PartnerStatus> => {
    const peering = agent.peerings.read(name).value
    const bundle = unfiltered.trustBundle(name).value
    const State = peering ? (isAway(peering, bundle) && !peering.hold ? 'disconnected' : partnerStateOf(peering)) : 'absent'
    const lastCall = (isInbound: boolean, services: string[], remote: string) => {
      const calls = lastCalls.get(peering?.id ?? '') ?? []
      const found = calls.filter(
        each => each.isInbound === isInbound && services.some(service => covers(service, each.service)) && covers(remote, each.remote),
      )
      return found.length === 0 ? '' : new Date(found.reduce((latest, each) => Math.max(latest, each.lastMs), 0)).toISOString()
    }
    const addresses = (row: ImportRow) => {
      const own = upstreams.get(`${row.Service}@${name}`)?.filter(each => covers(row.Caller, each.caller)) ?? []
      const target = { service: row.Service, peer: name, protocol: peerProtocol(row.Service, name, unfiltered) }
      const urls = own.flatMap(({ node, listen }) => [siteUrl(target, listen) ?? []].flat().map(at => ({ node, at })))
      const Name = hasHostWideNames ? hostWideNames(row)[0] : undefined
      const origins = [...new Set([...(row.AllowedOrigins ?? []), ...own.flatMap(each => each.origins)])]
      return {
        Listen: addressesOf(own, hosts),
        ...(origins.length > 0 && { AllowedOrigins: origins }),
        ...(urls.length > 0 && { URLs: addressesOf(urls, hosts) }),
        ...(Name && { Name }),
      }
    }
    return {
      Name: name,
      State,
      Version: unfiltered.peering(name).value?.peerVersion,
      Note: peering?.meta?.[partnerMeta.note],
      ...(State === 'connected' && { IsTrusted: bundle !== undefined && agent.peerings.acknowledgedRoots(peering!.id).length > 0 }),
      LastCall: lastCall(true, ['*'], '*'),
      Shares: (shares.get(name) ?? []).map(row =>
        Object.assign({}, row, { LastCall: lastCall(true, [row.Service, ...(row.Targets ?? [])], row.Caller) }),
      ),
      Imports: (imports.get(name) ?? []).map(row =>
        Object.assign(row, { ...addresses(row), LastCall: lastCall(false, [row.Caller], row.Service) }),
      ),
      Expiries: await expiriesOf(unfiltered.peering(name).value, call),
      Problems: ofPeers.get(name) ?? [],
      Warnings: [
        // A hold is among the problems.
        ...(State === 'held' ? [] : (peering?.warnings ?? [])),
        ...new Set(shares.get(name)?.flatMap(row => (row.State === 'active' && unserved.get(row.Service)) || [])),
      ],
    }
  }
  const withPorts = unfiltered.virtualPorts().value.filter(each => viewerOf(call).allows('service', 'read', each.name))
  return {
    Name: agent.config.datacenter,
    Time: new Date(agent.observations.nowMs()).toISOString(),
    Version: agent.peerings.build,
    Partners: await Promise.all([...names].sort(compareText).map(partner)),
    Apps: appRows(sharingView(sharingSource(call)), viewerOf(call)),
    ...(withPorts.length > 0 && { VirtualPorts: withPorts.map(each => ({ Name: each.host, Ports: resolvedPorts(each) })) }),
    Problems: problems.filter(each => !names.has(each.Peer)),
  }
}

/** A row without a caller stands for all callers. */
function covers(inRow: string, name: string): boolean {
  return inRow === '*' || inRow === '' || isSameName(inRow, name)
}

/** Names the nodes of an address if only some of the `hosts` of `isthmus up` have it. */
function addressesOf(upstreams: { at: string; node: string }[], hosts: string[]): string[] {
  return Array.from(
    Map.groupBy(upstreams, each => each.at),
    ([at, same]) => {
      const having = hosts.filter(host => same.some(each => each.node === host))
      return having.length === 0 || having.length === hosts.length ? at : `${at} on ${having.join(' and ')}`
    },
  )
}

/** Lists the registered upstreams to peers that have a listener, as far as the token may read their sidecars. */
function peerUpstreams({ agent: { tables }, unfiltered }: StatusCall) {
  const proxies = [...tables.services().value.keys()].flatMap(name =>
    tables.connectInstances(name).value.map(each => ({ node: each.node.node, proxy: withPending(each, unfiltered).service.proxy })),
  )
  return proxies.flatMap(({ node, proxy: { destinationServiceName: caller = '', upstreams = [] } }) =>
    upstreams.flatMap(each => {
      const { address, port, socketPath } = listenOf(each)
      if (!each.destinationPeer || !(socketPath ?? port)) return []
      return {
        caller,
        node,
        origins: allowedOrigins(each) ?? [],
        listen: { address, port: socketPath ? 0 : port },
        destination: `${each.destinationName}@${each.destinationPeer}`.toLowerCase(),
        at: socketPath ?? hostPort(address, port),
      }
    }),
  )
}

async function expiriesOf(peering: StoredPeering | undefined, { agent }: StatusCall): Promise<PartnerStatus['Expiries']> {
  if (!peering?.guest) {
    const atMs = peering && (await agent.peerings.invitationExpiryMs(peering.id))
    return atMs ? [{ What: 'invitation', At: new Date(atMs).toISOString() }] : []
  }
  const { cas, callers } = peering.guest
  const expiry = (What: string) => (pem: string) => ({ What, At: describeCertificate(pem).NotAfter })
  return [...cas.map(expiry('CA certificate')), ...callers.flatMap(each => each.certificates.map(expiry(`certificate of ${each.name}`)))]
}

export const partnerStatusRoute = route('GET', statusPath, {
  scope: 'partition',
  // Only the leader knows the state of the peerings.
  atLeader: true,
  needs: permissions(readsStatus),
  what: "returns each partner's state, shares, imports, last calls and problems",
  handler: async call => json(await readStatus(call)),
})
