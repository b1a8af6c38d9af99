/**
 * Selects the CA roots that an inbound TLS handshake accepts. OpenSSL sends the name of each root to the caller, who parses them all, so a
 * handshake gets only the roots of the callers that could have sent its ClientHello. The selection grants nothing: `authenticate` still
 * checks the chain against the roots of one trust domain and partition.
 */
import type { RootsPlan, SidecarPlan } from '../../mesh/plan/plan.ts'
import { isInternalSni, peerOfSni } from '../../mesh/names/sni.ts'
import { peekServerName } from './sni-peek.ts'
import { readBundle } from './peer-identity.ts'
import { ownProtocols } from './tls.ts'

export interface HandshakeTrust {
  /**
   * Maps the first bytes of a connection to a group of callers. It must return few distinct groups, because each gets a TLS context.
   * Without this method, all callers form one group.
   */
  groupOf?(received: Buffer): string
  rootPemsOf(group: string): readonly string[]
}

/** Groups of callers that share a TLS context. Each peer also has a group, with the peer's name. */
const groups = { local: '', all: '*' } as const
/**
 * TLS allows 64 KiB for the names of accepted roots, which is about 1,200 roots. With more, every handshake would fail, so a peer must then
 * send its external server name to get its roots.
 */
const maxNamesLength = 63 * 1024

export function sidecarTrust({ self, inboundRoots }: SidecarPlan): HandshakeTrust {
  // The bundles and the widest group are computed on first use, because many plans see no handshake.
  let bundles: Bundles | undefined
  let widest: string | undefined
  const bundlesOfPlan = () => (bundles ??= bundlesOf(inboundRoots))
  const widestGroup = () =>
    (widest ??= namesLength([...bundles!.local, ...bundles!.byPeer.values()]) > maxNamesLength ? groups.local : groups.all)
  return {
    groupOf(received) {
      const { byPeer } = bundlesOfPlan()
      if (byPeer.size === 0) return groups.local
      const hello = peekServerName(received)
      if (hello.state !== 'done') return widestGroup()
      // Only the roots of the peer in the server name are needed, because a sidecar refuses a peer that uses another peer's server name.
      const peer = peerOfSni(hello.sni, self.trustDomain)
      if (peer !== undefined) return byPeer.has(peer) ? peer : groups.local
      if (isInternalSni(hello.sni, self.trustDomain)) return groups.local
      // The server name is neither internal nor external. An isthmus proxy of a peer always sends an external name, so a client that offers
      // an isthmus ALPN protocol is local. Other clients of a peer may send any name.
      return ownProtocols.some(each => received.includes(each)) ? groups.local : widestGroup()
    },
    rootPemsOf(group) {
      const { local, byPeer } = bundlesOfPlan()
      const ofPeers = group === groups.all ? byPeer.values() : [byPeer.get(group) ?? []].flat()
      return [...local, ...ofPeers].flatMap(({ pems }) => pems)
    },
  }
}

interface Bundles {
  local: Set<RootsPlan>
  byPeer: Map<string, RootsPlan>
}

function bundlesOf(inboundRoots: SidecarPlan['inboundRoots']): Bundles {
  const bundles: Bundles = { local: new Set(), byPeer: new Map() }
  inboundRoots.forEach(roots => {
    if (roots.peer === '') bundles.local.add(roots)
    // A guest has no roots, and never connects to a sidecar itself.
    else if (roots.pems.length > 0) bundles.byPeer.set(roots.peer, roots)
  })
  return bundles
}

/** Estimates how many bytes the subject names of these roots take in a handshake. */
function namesLength(bundles: readonly RootsPlan[]): number {
  // Node returns undefined for an empty subject.
  const subjects = bundles.flatMap(({ pems }) => readBundle(pems)).map(({ subject }) => subject || '')
  return subjects.reduce((sum, subject) => sum + Buffer.byteLength(subject) + 12 * subject.split('\n').length, 0)
}
