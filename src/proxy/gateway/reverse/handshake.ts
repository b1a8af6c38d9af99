/**
 * The TLS handshake between gateways of two clusters. ALPN distinguishes a reverse session from a probe. The server name identifies the
 * session. That name is not authenticated, so it is compared only with the names of other sessions of the same peer; the certificate proves
 * which peer that is.
 */
import { hash } from 'node:crypto'
import type { TLSSocket } from 'node:tls'
import type { Dialed } from '../../../lib/dial/connect.ts'
import { trustDomainOf } from '../../../mesh/names/spiffe.ts'
import type { RootsPlan } from '../../../mesh/plan/plan.ts'
import { authenticatePeer } from '../../identity/peer-chain.ts'
import { readBundle, type PeerIdentity, type RootsOf } from '../../identity/peer-identity.ts'
import { renewCertificates } from '../../identity/renewal.ts'
import type { ClientContexts, ProxyIdentity } from '../../identity/tls.ts'
import type { MuxSession } from '../../mux/session.ts'
import type { FailureLog } from '../../telemetry/failure-log.ts'
import { dialTls } from '../../upstream/dial.ts'

export const sessionProtocol = 'isthmus-reverse/1'
/** ALPN protocol of a reachability probe, whose connection closes right after the handshake. */
export const probeProtocol = 'isthmus-probe/1'

export interface SessionName {
  /** ID of the dialling process. In the server name it follows the `clusterTag`, if the peer sends one. */
  gateway: string
  number: number
  /** Number of a lost session of the same process, which the acceptor must stop using; 0 for none. */
  replaces: number
}

const clusterTagLength = 12
/** The length of a probe's gateway ID, and of a session's. */
const idLengths = new Set([1, 16])

/**
 * A hash of the dialler's trust domain, from which the acceptor selects the roots for the handshake. The tag authenticates nothing. Earlier
 * releases read it as part of the gateway's ID.
 */
export function clusterTag(trustDomain: string): string {
  return hash('sha256', trustDomain).slice(0, clusterTagLength)
}

/** Returns the tag with which a server name begins, or an empty string if it has none. */
export function clusterTagIn(sni: string): string {
  return idLengths.has(sni.indexOf('-') - clusterTagLength) ? sni.slice(0, clusterTagLength) : ''
}

export function reverseServerName({ gateway, number, replaces }: SessionName, trustDomain: string): string {
  return `${gateway}-${number}-${replaces}.reverse.${trustDomain}`
}

/** Undefined for a server name of another form or cluster. */
export function parseReverseServerName(sni: string, trustDomain: string): SessionName | undefined {
  const match = /^([0-9a-f]{1,32})-(\d{1,15})-(\d{1,15})\.reverse\.(.+)$/.exec(sni)
  return match?.[4] === trustDomain ? { gateway: match[1]!, number: Number(match[2]), replaces: Number(match[3]) } : undefined
}

/** The identity of the other end, if that is a mesh gateway of this peer. */
export function gatewayOf(socket: TLSSocket, roots: RootsPlan): PeerIdentity | undefined {
  const made = authenticatePeer(socket, realm => rootsFor(realm, roots))
  return made.ok && made.tlsPeer.identity?.kind === 'mesh-gateway' ? made.tlsPeer : undefined
}

function rootsFor(realm: string, roots: RootsPlan): ReturnType<RootsOf> {
  return realm === roots.realm ? readBundle(roots.pems) : undefined
}

/** Keeps a dialled session open while both gateways renew their certificates. */
export function renewDialled(
  session: MuxSession,
  server: PeerIdentity,
  { tls, failures }: { tls: () => PeerTls; failures: FailureLog },
): void {
  renewCertificates(session.socket as TLSSocket, session.proofs, {
    role: 'client',
    tlsPeer: server,
    own: () => tls().identity,
    rootsOf: realm => rootsFor(realm, tls().roots),
    drain: () => session.goAway(),
    warn: text => failures.report('warn', '', text),
  })
}

export interface PeerTls {
  identity: ProxyIdentity
  roots: RootsPlan
  contexts: ClientContexts
}

/** Connects to a mesh gateway of the peer. */
export function dialGateway(
  at: { address: string; port: number },
  { identity, roots, contexts }: PeerTls,
  call: { name: SessionName; protocol: string; timeoutMs: number },
): Promise<Dialed<TLSSocket>> {
  const { trustDomain, realm, pems } = roots
  // Match by prefix: the SPIFFE ID ends with the peer's datacenter, which is not known here.
  const spiffeIds = { has: (uri: string) => uri.startsWith(`spiffe://${realm}/gateway/mesh/`) }
  const name = { ...call.name, gateway: clusterTag(trustDomainOf(identity.uri) ?? '') + call.name.gateway }
  const target = { sni: reverseServerName(name, trustDomain), trustDomain, spiffeIds, roots: readBundle(pems), leavesCluster: true }
  return dialTls(at, { ...target, context: contexts.get(identity, pems).context }, [call.protocol], call.timeoutMs)
}
