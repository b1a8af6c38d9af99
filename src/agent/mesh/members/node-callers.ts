/** Identifies the node or the server behind a connection to the node port. Only the certificate is used, also to find a node's partition. */
import type { X509Certificate } from 'node:crypto'
import type { TLSSocket } from 'node:tls'
import { MeshError, messageOf } from '../../../lib/errors.ts'
import { plainAddress } from '../../../lib/net/origin.ts'
import { peerLeaf } from '../../../lib/tls/peer-leaf.ts'
import { defaultPartition } from '../../../mesh/names/partition-name.ts'
import { parseSpiffeId } from '../../../mesh/names/spiffe.ts'
import type { JoinedNode, NodeCall } from './joined-node.ts'

/** The handlers that serve the nodes of one partition. */
export interface NodeHandlers {
  /** The handlers of calls, by path. */
  calls: Readonly<Record<string, NodeCall>>
  /**
   * Returns why a node with a valid certificate may not connect, for instance because it was removed. The node's calls wait for the result.
   */
  problemOf: (id: string, certificate: X509Certificate) => string | undefined | Promise<string | undefined>
  /** Returns the current name of a node; empty until its agent first reports its services and checks. */
  nameOf: (id: string) => string
  /** Called with the wall clock of a node's agent, about once a minute. */
  noteClock?: ((node: string, nowMs: number) => void) | undefined
  /** Called with the generation that a node's agent has seen, if it is later than this server's. */
  noteReplaced?: ((seen: number) => void) | undefined
  /** Returns the address of another agent, at any server, that connected first with the same node's certificate. */
  otherAgentOf?: ((node: JoinedNode) => string | undefined) | undefined
  /**
   * Called when a node connects; `answers` pings its agent. When the connection ends, `close` is called on the result with the time for
   * which the node had been silent.
   */
  connected: (node: JoinedNode, answers: () => Promise<boolean>) => { close(silentMs?: number): void }
}

/** The inherited handlers belong to the default partition. */
export interface NodeCallerOptions extends NodeHandlers {
  datacenter: string
  ca: { readonly trustDomain: string }
  /** The handlers of another partition, or why its nodes are not served. */
  partition?: (name: string) => NodeHandlers | MeshError
  /** True if other servers of this cluster may open tunnels, too. */
  takesServers?: boolean
}

export interface ConnectedNode extends JoinedNode {
  readonly partition: string
  readonly handlers: NodeHandlers
  /** The id of the agent's process, which it sends with each call. */
  process: string | undefined
}

/** Another server that shares the store of this one. */
export class OtherServer {
  readonly address: string

  constructor(address: string) {
    this.address = address
  }
}

/**
 * Returns the node or the server behind a connection; undefined if it has no certificate. For a certificate that is not accepted, returns
 * an error: `unauthorized` makes the agent join again, and `unavailable` makes it try another server.
 */
export function callerOf(socket: TLSSocket, options: NodeCallerOptions): ConnectedNode | OtherServer | MeshError | undefined {
  const { ca, datacenter, takesServers } = options
  const certificate = peerLeaf(socket)
  if (certificate === undefined) return undefined
  if (!socket.authorized) return refusedNode(String(socket.authorizationError))
  const uris = (certificate.subjectAltName ?? '').split(', ').flatMap(each => (each.startsWith('URI:') ? each.slice(4) : []))
  const identity = uris.length === 1 ? parseSpiffeId(uris[0]!) : undefined
  const isOwn = identity?.trustDomain === ca.trustDomain && identity.datacenter === datacenter
  const address = plainAddress(socket.remoteAddress ?? '')
  if (isOwn && identity.kind === 'server' && takesServers) return new OtherServer(address)
  if (!isOwn || identity.kind !== 'node') return refusedNode('it is not that of a node of this cluster')
  const { id, partition } = identity
  const handlers =
    partition === defaultPartition ? options : (options.partition?.(partition) ?? refusedNode('it belongs to another partition'))
  if (handlers instanceof MeshError) return handlers
  return {
    id,
    partition,
    handlers,
    address,
    process: undefined,
    get name() {
      return handlers.nameOf(id)
    },
  }
}

export function isNode(found: ConnectedNode | MeshError | undefined): found is ConnectedNode {
  return found !== undefined && !(found instanceof MeshError)
}

export function refusedNode(problem: string): MeshError {
  return new MeshError('unauthorized', `the certificate of this agent is not accepted: ${problem}`)
}

export async function refusalOf(problem: Promise<string | undefined>): Promise<MeshError | undefined> {
  try {
    const text = await problem
    return text === undefined ? undefined : refusedNode(text)
  } catch (error) {
    return error instanceof MeshError ? error : new MeshError('unavailable', `the node cannot be admitted now: ${messageOf(error)}`)
  }
}
