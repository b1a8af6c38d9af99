/** Finds the node or the server that a connection to the node port belongs to. Only its certificate counts, also for the partition of a node. */
import type { X509Certificate } from 'node:crypto'
import type { TLSSocket } from 'node:tls'
import { MeshError, messageOf } from '../../lib/errors.ts'
import { plainAddress } from '../../lib/net/origin.ts'
import { peerLeaf } from '../../lib/tls/peer-leaf.ts'
import { defaultPartition } from '../../mesh/names/partition-name.ts'
import { parseSpiffeId } from '../../mesh/names/spiffe.ts'
import type { JoinedNode, NodeCall } from './joined-node.ts'

/** What serves the nodes of one partition. */
export interface NodeHandlers {
  /** By path. */
  calls: Readonly<Record<string, NodeCall>>
  /** Why a node may not connect, although its certificate is valid: it was removed, for instance. Its calls wait for the answer. */
  problemOf: (id: string, certificate: X509Certificate) => string | undefined | Promise<string | undefined>
  /** The present name of a node; empty before its first report. */
  nameOf: (id: string) => string
  /** Called with the wall clock of a node's agent, about once a minute. */
  noteClock?: ((node: string, nowMs: number) => void) | undefined
  /** Where another agent is, connected to whatever server, that uses the certificate of the same node and came first. */
  otherAgentOf?: ((node: JoinedNode) => string | undefined) | undefined
  /**
   * Called when a node is connected. What it returns is closed with the connection; `silentMs`: for so long the node had said nothing. `answers` tells
   * whether the agent still does.
   */
  connected: (node: JoinedNode, answers: () => Promise<boolean>) => { close(silentMs?: number): void }
}

/** The handlers are those of the default partition. */
export interface NodeCallerOptions extends NodeHandlers {
  datacenter: string
  ca: { readonly trustDomain: string }
  /** The handlers of another partition, or why its nodes are not served. */
  partition?: (name: string) => NodeHandlers | MeshError
  /** Other servers of this cluster may open tunnels, too. */
  takesServers?: boolean
}

export interface ConnectedNode extends JoinedNode {
  readonly partition: string
  readonly handlers: NodeHandlers
  /** Told with each call. */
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
 * The node or the server that a connection belongs to; undefined without a certificate. If it has one that does not count: an error with the code
 * `unauthorized`, after which its agent joins again, or `unavailable`, if it should try another server.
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
