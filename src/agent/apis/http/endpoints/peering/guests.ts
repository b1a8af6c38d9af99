/** /v1/isthmus/guests: partners who call with client certificates. A guest is deleted like a peering, or offboarded with its shares. */
import { advised, commandsIn, isthmus, plainText } from '../../../../../lib/text/advice.ts'
import { MeshError } from '../../../../../lib/errors.ts'
import { hostPort } from '../../../../../lib/net/address.ts'
import { wanAddress } from '../../../../../mesh/catalog/service.ts'
import { Guest } from '../../../../../mesh/peering/guest.ts'
import { holdText } from '../../../../../mesh/peering/hold.ts'
import type { StoredPeering } from '../../../../../mesh/peering/peering.ts'
import { sourceMeta } from '../../../../../mesh/sharing/claims.ts'
import {
  confirmSettingsPath,
  ConvertRequest,
  guestsPath,
  type ConvertResult,
  type GuestList,
  type GuestResult,
  type GuestView,
} from '../../../../../wire/sharing/guests.ts'
import { guestInstructions } from '../../../../../wire/sharing/guest-instructions.ts'
import type { ShareRow } from '../../../../../wire/sharing/shares.ts'
import { guestsOf } from '../../../../state/catalog/guest-list.ts'
import { guestUrl } from '../../../../state/catalog/guest-urls.ts'
import { describeCertificate } from '../../../../mesh/peering/guest-certificates.ts'
import { reportAccess } from '../../../../operations/access/report.ts'
import { badRequest } from '../../errors.ts'
import { permission, permissions } from '../../needs.ts'
import { json } from '../../reply.ts'
import { decodeBody } from '../../request.ts'
import { type Call, type Route, route } from '../../route.ts'
import { confirmSettings } from './guest-confirmation.ts'
import { readsStatus } from './status.ts'
import { decodeToken } from '../../../../../mesh/peering/peering-token.ts'
import { listShares, sharingSource } from '../../../../operations/access/sharing-source.ts'
import { shareRows } from '../../../../mesh/sharing/share-rows.ts'
import { sharingView } from '../../../../mesh/sharing/sharing-view.ts'
import { termsLine } from '../../../../../mesh/sharing/terms-line.ts'

const texts = { prefix: 'Request decode failed' }

/** The shares that the caller may read, by peer. */
function sharesByPeer(call: Call, peers?: string[]): Map<string, ShareRow[]> {
  return Map.groupBy(shareRows(sharingView(sharingSource(call)), call.agent.tables, peers), row => row.Peer)
}

function viewOf({ name, guest, modifyIndex }: StoredPeering, shares: readonly ShareRow[] = [], call: Call): GuestView {
  const exported = shares.filter(row => row.Exported).map(row => row.Service)
  const services = exported.includes('*') ? [...call.agent.tables.services().value.keys()] : exported
  const urls = services.map(service => [service, guestUrl(service, name, call.unfiltered)] as const)
  return {
    Name: name,
    CAs: guest!.cas.map(describeCertificate),
    Callers: guest!.callers.map(each => ({
      Name: each.name,
      Certificates: each.certificates.map(describeCertificate),
      SubjectAltNames: each.subjectAltNames,
    })),
    IsConverting: guest!.isConverting === true,
    URLs: Object.fromEntries(urls.flatMap(([service, url]) => (url ? [[service, url]] : []))),
    ModifyIndex: modifyIndex,
  }
}

function list(call: Call, asked: string): GuestList {
  const tables = call.unfiltered
  const { domain = '', certificate = '' } = tables.configEntry('mesh', 'mesh').value?.guests ?? {}
  const guests = guestsOf(tables).filter(each => asked === '' || each.name === asked)
  const shares = sharesByPeer(call)
  const Gateways = [...new Set(tables.gateways().value.map(each => hostPort(wanAddress(each).address, wanAddress(each).port)))]
  const Guests = guests.map(each => viewOf(each, shares.get(each.name), call))
  return { Domain: domain, Certificate: certificate, Gateways, Guests }
}

async function instructions(call: Call) {
  const name = call.params['name']!.toLowerCase()
  const roots = call.agent.ca.roots().value.roots.map(each => each.rootCert)
  return json(guestInstructions(name, list(call, name), await listShares(call), roots.join('')))
}

async function put(call: Call) {
  const { agent, unfiltered: tables } = call
  const name = call.params['name']!.toLowerCase()
  const guest = decodeBody(call.body, Guest, texts)
  const current = tables.peering(name).value
  // Refuse to edit a guest that Kubernetes manages: its Guest resource would undo the change, even a revocation.
  if (current?.guest && current.meta?.[sourceMeta])
    throw new MeshError(
      'conflict',
      advised`Kubernetes manages the guest ${name}; edit its Guest resource. To cut it off at once: ${isthmus`unshare --peer ${name}`}`,
    )
  const isNew = current === undefined
  if (isNew && !tables.configEntry('mesh', 'mesh').value?.guests?.domain)
    throw badRequest(
      advised`guests need a domain, whose names you point to your mesh gateways. Set it with: ${isthmus`guest configure --domain DOMAIN`}`,
    )
  await agent.peerings.putGuest(name, guest, casOf(call))
  const shares = sharesByPeer(call, [name]).get(name) ?? []
  const stored = tables.peering(name).value!
  const earlier = isNew && !stored.hold ? shares.filter(row => row.Exported).map(shareLine) : []
  const held = stored.hold ? [holdText(stored)] : []
  const view = viewOf(stored, shares, call)
  const early = [...view.CAs, ...view.Callers.flatMap(each => each.Certificates)].filter(each => Date.parse(each.NotBefore) > Date.now())
  return json({
    Guest: view,
    Warnings: [
      ...held.map(plainText),
      ...earlier.map(line => `an earlier share with the name ${name} applies to this guest: ${line}`),
      ...early.map(each => `the certificate ${each.Fingerprint} is refused until ${each.NotBefore}; the partner's clock may be ahead`),
    ],
    Commands: commandsIn(...held),
    Access: await reportAccess(call, { concerned: { services: [], meshGateways: true } }),
  } satisfies GuestResult)
}

function casOf({ query }: Call): number | undefined {
  const text = query.get('cas')
  if (text !== '' && !/^\d{1,15}$/.test(text)) throw badRequest('cas must be the ModifyIndex of the guest, or 0 for a new one')
  return text === '' ? undefined : Number(text)
}

async function convert(call: Call) {
  const name = call.params['name']!.toLowerCase()
  const { acceptWildcards, serverExternalAddresses, dryRun } = decodeBody(call.body, ConvertRequest, texts)
  if (!call.unfiltered.peering(name).value?.guest)
    throw new MeshError('not-found', advised`there is no guest ${name}; "${isthmus`guest list`}" shows the names`)
  const Shares = (sharesByPeer(call, [name]).get(name) ?? []).map(shareLine)
  if (dryRun) return json({ Shares } satisfies ConvertResult)
  // After the conversion, the peer chooses the names of its own services. A wildcard share then admits callers that nobody here has
  // registered.
  const all = shareRows(sharingView(sharingSource(call)), call.unfiltered, [name])
  const wildcards = all.filter(row => row.State !== 'denied' && (row.Service === '*' || row.Caller === '*'))
  if (wildcards.length > 0 && !acceptWildcards) {
    const named = wildcards.map(shareLine).filter(line => Shares.includes(line))
    throw badRequest(
      `the peer would inherit shares with a wildcard (${named.join('; ')}). They then apply to every service of the peer, and to tcp services here. Narrow them, or confirm with --accept-wildcards`,
    )
  }
  const request = { peerName: name, inherit: true, ...(serverExternalAddresses && { serverExternalAddresses }) }
  const PeeringToken = await call.agent.peerings.generateToken(request, { convertsGuest: true })
  const isThroughGateways = call.unfiltered.configEntry('mesh', 'mesh').value?.peering?.peerThroughMeshGateways
  const decoded = decodeToken(PeeringToken)
  const Warnings =
    isThroughGateways || serverExternalAddresses || !decoded.ok
      ? []
      : [
          `with this token the partner must also reach the servers, at ${decoded.token.serverAddresses.join(', ')}. To use only the gateway's port, set Peering.PeerThroughMeshGateways in the mesh entry, and repeat this command`,
        ]
  return json({ Shares, PeeringToken, Warnings } satisfies ConvertResult)
}

function shareLine({ Service, Caller, Peer, State, Access, Limits, ExpiresAt }: ShareRow): string {
  const terms = termsLine(Access, Limits, State === 'expired' ? '' : ExpiresAt)
  return `${Service} for ${Caller ? `${Caller}@` : ''}${Peer} (${terms})`
}

export const guestRoutes: Route[] = [
  route('GET', guestsPath, {
    scope: 'partition',
    needs: permission('peering', 'read'),
    takes: ['name'],
    what: 'lists guests with their certificates and URLs',
    handler: call => json(list(call, call.query.get('name').toLowerCase())),
  }),
  route('GET', `${guestsPath}/:name/instructions`, {
    scope: 'partition',
    needs: permissions(readsStatus),
    what: 'returns the set-up instructions to send to a guest',
    handler: instructions,
  }),
  route('PUT', `${guestsPath}/:name`, {
    scope: 'partition',
    atLeader: true,
    needs: permission('peering', 'write'),
    takes: ['cas'],
    body: Guest,
    what: 'creates a guest, or replaces its CAs and callers',
    handler: put,
  }),
  route('POST', confirmSettingsPath, {
    scope: 'partition',
    atLeader: true,
    needs: permission('mesh', 'write'),
    isLongPoll: true,
    what: "reports which mesh gateways have applied the guests' domain and certificate",
    handler: confirmSettings,
  }),
  route('POST', `${guestsPath}/:name/convert`, {
    scope: 'partition',
    atLeader: true,
    needs: permissions(() => [
      { resource: 'peering', access: 'write' },
      { resource: 'mesh', access: 'read' },
    ]),
    body: ConvertRequest,
    what: 'generates the peering token with which a guest becomes a peer, and lists the shares that it inherits',
    handler: convert,
    plain: true,
  }),
]
