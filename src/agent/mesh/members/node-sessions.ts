/**
 * The HTTP/2 sessions of the node port. The client certificate of a session decides, once, whether its streams are served as those of a node, of another
 * server, or of an agent that may only join. A session that is silent, or that does not join in time, is closed.
 */
import { constants, type ServerHttp2Session } from 'node:http2'
import type { TLSSocket } from 'node:tls'
import type { Clock } from '../../../lib/clock.ts'
import { MeshError } from '../../../lib/errors.ts'
import { progressProbe } from '../../../lib/node-internals/socket-progress.ts'
import { peerLeaf } from '../../../lib/tls/peer-leaf.ts'
import { agentProcess, nodeApi } from '../../../wire/cluster/node-link.ts'
import { answers, DuplicateAgents } from './duplicate-agents.ts'
import { IdleTimeout } from './idle-timeout.ts'
import {
  callerOf,
  isNode,
  OtherServer,
  refusalOf,
  refusedNode,
  type ConnectedNode,
  type NodeCallerOptions,
  type NodeHandlers,
} from './node-callers.ts'
import { nodePortLimits } from './node-port-limits.ts'
import { NodeStreams, refuseStream, type NodeStreamsOptions } from './node-streams.ts'
import type { UnauthenticatedConnections } from './unauthenticated-connections.ts'

export interface NodeSessionsOptions extends NodeCallerOptions, NodeStreamsOptions {
  /** Default: `nodePortLimits.agents`. */
  maxAgents?: number
  clock: Clock
}

/** Time after which the server closes a connection that it has sent away. The agent normally closes it first. */
const refusedTimeoutMs = 500

const { HTTP2_HEADER_PATH: path } = constants

export class NodeSessions {
  readonly maxAgents: number
  readonly #options: NodeSessionsOptions
  readonly #unauthenticated: UnauthenticatedConnections
  readonly #streams: NodeStreams
  readonly #duplicates: DuplicateAgents
  readonly #silence: IdleTimeout<ServerHttp2Session>
  /** The node of each session; undefined for another server, and for an agent that has not joined. */
  readonly #sessions = new Map<ServerHttp2Session, ConnectedNode | undefined>()
  readonly #socketOf = new WeakMap<ServerHttp2Session, TLSSocket>()
  /** While it is set, agents are refused with this reason. */
  #refusal: string | undefined

  constructor(options: NodeSessionsOptions, unauthenticated: UnauthenticatedConnections) {
    this.maxAgents = options.maxAgents ?? nodePortLimits.agents
    this.#options = options
    this.#unauthenticated = unauthenticated
    this.#streams = new NodeStreams(options)
    this.#duplicates = new DuplicateAgents(options)
    this.#silence = new IdleTimeout({
      clock: options.clock,
      maxMs: nodePortLimits.silentMs,
      onSilent: session => {
        options.logger.debug({ node: this.#sessions.get(session)?.name }, 'a client agent timed out; closing its connection')
        session.destroy()
        // A session does not close while a write is blocked.
        this.#socketOf.get(session)?.destroy()
      },
    })
  }

  /** `transport` is the socket under the session. `session.socket` is only a proxy for it, which cannot be destroyed. */
  accept(session: ServerHttp2Session, transport: TLSSocket): void {
    this.#socketOf.set(session, transport)
    const socket = session.socket as TLSSocket
    const caller = callerOf(socket, this.#options)
    if (caller instanceof OtherServer) return this.#serveServer(session, socket, caller)
    if (this.#refusal !== undefined) return this.#refuseAgent(session, this.#refusal)
    if (caller instanceof MeshError && caller.code === 'unavailable') return this.#refuseAgent(session, caller.message)
    if (this.#sessions.size >= this.maxAgents) {
      return end(
        session,
        `this server has the connections of ${this.maxAgents} agents, which is the limit; remove nodes that are not needed`,
      )
    }
    this.#serveAgent(session, socket, caller)
  }

  disconnect(id: string, partition: string): void {
    for (const [session, node] of this.#sessions) {
      if (node?.id !== id || node.partition !== partition) continue
      this.#options.logger.debug({ node: node.name, id }, 'closing the connections of a node')
      session.destroy()
    }
  }

  dismiss(partition: NodeHandlers, reason: string): void {
    for (const [session, node] of this.#sessions) if (node?.handlers === partition) this.#sendAway(session, reason)
  }

  refuse(reason: string | undefined): void {
    this.#refusal = reason
    if (reason === undefined) return
    for (const [session, node] of this.#sessions) if (node) this.#sendAway(session, reason)
  }

  expectRush(): void {
    this.#silence.expectRush()
  }

  /** Closes the sessions that are open now after a delay. Later sessions stay open. */
  closeCurrentAfter(ms: number): void {
    const current = [...this.#sessions.keys()]
    this.#options.clock.after(ms, () => current.forEach(session => session.destroy()))
  }

  close(): void {
    this.#silence.close()
    for (const session of this.#sessions.keys()) session.destroy()
  }

  /** `caller` is undefined for an agent without a certificate, and an error for one whose certificate is refused. */
  #serveAgent(session: ServerHttp2Session, socket: TLSSocket, caller: ConnectedNode | MeshError | undefined): void {
    const problem = isNode(caller) ? caller.handlers.problemOf(caller.id, peerLeaf(socket)!) : undefined
    const node = typeof problem === 'string' ? refusedNode(problem) : caller
    const pendingRefusal = typeof problem === 'object' ? refusalOf(problem) : undefined
    this.#add(session, isNode(node) ? node : undefined)
    const open = isNode(node) ? node.handlers.connected(node, () => answers(session, this.#options.clock)) : undefined
    if (open) this.#watch(session, socket)
    let joinTimeout = open ? undefined : this.#startJoinTimeout(session)
    void pendingRefusal?.then(error => {
      if (error && !session.destroyed) joinTimeout = this.#startJoinTimeout(session)
    })
    session.on('close', () => {
      this.#sessions.delete(session)
      joinTimeout?.cancel()
      open?.close(this.#silence.forget(session))
      if (isNode(node)) this.#duplicates.closed(session, node)
    })
    session.on('stream', (stream, headers) => {
      stream.on('error', () => stream.destroy())
      if (headers[path] === nodeApi.hello) return this.#streams.greet(stream, isNode(node) ? node : undefined)
      if (node instanceof MeshError) return refuseStream(stream, node)
      if (node === undefined) return this.#streams.serveJoin(stream, headers, socket)
      const process = headers[agentProcess]
      if (typeof process === 'string') node.process = process
      const duplicate = this.#duplicates.problemOf(session, node)
      if (!pendingRefusal && !duplicate) return this.#streams.serveNode(stream, headers, node)
      void Promise.all([pendingRefusal, duplicate]).then(([refusal, conflict]) => {
        const error = refusal ?? conflict
        if (error) refuseStream(stream, error)
        else this.#streams.serveNode(stream, headers, node)
      })
    })
  }

  #serveServer(session: ServerHttp2Session, socket: TLSSocket, server: OtherServer): void {
    this.#add(session, undefined)
    this.#watch(session, socket)
    session.on('close', () => {
      this.#sessions.delete(session)
      this.#silence.forget(session)
    })
    session.on('stream', (stream, headers) => {
      stream.on('error', () => stream.destroy())
      this.#streams.serveServer(stream, headers, server)
    })
  }

  /** Serves only the greeting, from which the agent learns the other servers. */
  #refuseAgent(session: ServerHttp2Session, reason: string): void {
    session.on('error', () => undefined)
    const joinTimeout = this.#startJoinTimeout(session)
    session.on('close', () => joinTimeout.cancel())
    session.on('stream', (stream, headers) => {
      stream.on('error', () => stream.destroy())
      if (headers[path] !== nodeApi.hello) return end(session, reason)
      this.#streams.greetRefused(stream, reason)
    })
  }

  #add(session: ServerHttp2Session, node: ConnectedNode | undefined): void {
    this.#sessions.set(session, node)
    session.on('error', () => undefined)
    session.setLocalWindowSize(nodePortLimits.windowBytes * 4)
  }

  #startJoinTimeout(session: ServerHttp2Session) {
    return this.#options.clock.after(nodePortLimits.joinTimeoutMs, () => session.destroy())
  }

  /** Counts the session as authenticated, and closes it when its peer falls silent. */
  #watch(session: ServerHttp2Session, socket: TLSSocket): void {
    this.#unauthenticated.isNode(socket)
    const hasProgress = progressProbe(socket)
    let stepsWithoutPing = 0
    session.on('ping', () => {
      stepsWithoutPing = 0
      this.#silence.heard(session)
      hasProgress()
    })
    this.#silence.heard(session, () => {
      stepsWithoutPing += 1
      if (session.destroyed || !hasProgress()) return false
      // The agent's PINGs queue behind the data that it is uploading, so it receives no ACKs. Send a PING, to show the agent that the
      // connection works.
      if (stepsWithoutPing > 2) session.ping(() => undefined)
      return true
    })
  }

  #sendAway(session: ServerHttp2Session, reason: string): void {
    if (session.destroyed) return
    end(session, reason)
    // Destroy the session later, because blocking calls would keep it open.
    this.#options.clock.after(refusedTimeoutMs, () => session.destroy())
  }
}

function end(session: ServerHttp2Session, reason: string): void {
  session.goaway(constants.NGHTTP2_ENHANCE_YOUR_CALM, 0, Buffer.from(reason))
  session.close()
}
