/**
 * The port for agents of other hosts (wire/node-link): TLS 1.3 with a client certificate, and HTTP/2. Whoever has no certificate of this
 * cluster can ask to join, and nothing else. What a node may do depends only on its certificate. Other servers of the cluster open tunnels to the HTTP API.
 */
import {
  constants,
  createServer as createHttp2Server,
  type IncomingHttpHeaders,
  type ServerHttp2Session,
  type ServerHttp2Stream,
} from 'node:http2'
import { once } from 'node:events'
import type { AddressInfo } from 'node:net'
import type { Duplex } from 'node:stream'
import { createSecureContext, createServer as createTlsServer, type TLSSocket } from 'node:tls'
import type { Clock } from '../../lib/clock.ts'
import { MeshError, messageOf } from '../../lib/errors.ts'
import { logInternalError } from '../../lib/internal-error.ts'
import { readLimited } from '../../lib/net/read-limited.ts'
import type { Logger } from '../../lib/log.ts'
import { OpenSockets } from '../lib/open-sockets.ts'
import type { Origin } from '../../lib/net/origin.ts'
import { progressProbe } from '../../lib/node-internals/socket-progress.ts'
import { ruleOptions } from '../lib/tls-suites.ts'
import { Tunnel } from '../lib/tunnel.ts'
import { trustIntermediates, trustOnly } from '../../lib/tls/tls-trust.ts'
import { peerLeaf } from '../../lib/tls/peer-leaf.ts'
import { defaultPartition } from '../../mesh/names/partition-name.ts'
import { exportedBytes } from '../../wire/join-proofs.ts'
import {
  agentProcess,
  Generations,
  type Greeting,
  nodeApi,
  nodeProtocol,
  RenewRequest,
  translateWanHeader,
  type JoinReply,
  type JoinRequest,
  type ServerProof,
} from '../../wire/node-link.ts'
import type { CertificateAuthority } from '../ca/authority.ts'
import { keepCertificateFresh, type ServerCertificate } from '../ca/fresh-certificate.ts'
import { asJson, joinRequestOf, parsed } from './call-body.ts'
import { answers, DuplicateAgents } from './duplicate-agents.ts'
import type { JoinedNode } from './joined-node.ts'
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
import type { JoinChannel } from './proofs.ts'
import { IdleTimeout } from './idle-timeout.ts'
import { UnauthenticatedConnections } from './unauthenticated-connections.ts'

export interface NodePortOptions extends NodeCallerOptions {
  host: string
  port: number
  ca: Pick<CertificateAuthority, 'issueServerCertificate' | 'onRootsChanged' | 'roots' | 'trustDomain'> &
    Partial<Pick<CertificateAuthority, 'droppedRoots'>>
  join(request: JoinRequest, channel: JoinChannel): Promise<JoinReply>
  prove(channel: JoinChannel): ServerProof
  renew(request: RenewRequest, from: JoinedNode): Promise<JoinReply>
  /** The certificate of the operator, for agents that join by `ca_file`. It is read again for each of them. */
  ownCertificate?: () => { cert: string; key: string } | undefined
  /** The generation of this server. */
  generation?: () => Promise<number>
  /** Where the agents reach the servers that live, `host:port`; undefined if this one is alone. */
  serverAddresses?: () => readonly string[] | undefined
  /** Decides whether an agent that asks should go to another server, which has fewer nodes. */
  shouldMove?: () => boolean
  /** Serves the HTTP API on a tunnel. */
  serve: (tunnel: Duplex, from: Origin) => void
  /** What other servers may ask besides, by path; see `serverApi`. */
  serverCalls?: Readonly<Record<string, (body: Buffer) => unknown>>
  /** Default: those of the limits. */
  maxStrangers?: number
  maxAgents?: number
  clock: Clock
  logger: Logger
}

export interface NodePort {
  port: number
  /** Ends the connections of a node, whose agent then has to connect again. */
  disconnect(id: string, partition?: string): void
  /** Ends the connections of all nodes of a partition, and tells their agents why. */
  dismiss(partition: NodeHandlers, reason: string): void
  /** Ends the connections of all nodes, and takes no new ones until it is called without a reason. Those of other servers stay. */
  refuse(reason: string | undefined): void
  /** Another server has ended, whose nodes come to this one. */
  expectRush(): void
  close(): Promise<void>
}

export const nodePortLimits = {
  handshakeTimeoutMs: 30_000,
  /** For an agent without a certificate: the time for everything it has to say. */
  joinTimeoutMs: 15_000,
  /** Connections of nodes. Another one is refused with the reason. */
  agents: 10_000,
  /** Connections without the certificate of a node. */
  strangers: 2000,
  /** Agents ping every two seconds. A host that vanishes closes nothing, so its connection is ended after this silence. */
  silentMs: 5000,
  /** Connections from before a root was dropped are closed after this time. */
  droppedRootGraceMs: 15_000,
  /** Requests and tunnels of one agent at a time. */
  streams: 1024,
  joinBytes: 64 * 1024,
  callBytes: 8 * 1024 * 1024,
  windowBytes: 1024 * 1024,
} as const

/** An agent that is told to go elsewhere closes the connection itself. */
const refusedTimeoutMs = 500

const { HTTP2_HEADER_METHOD: method, HTTP2_HEADER_PATH: path, HTTP2_HEADER_AUTHORITY: authority, HTTP2_HEADER_STATUS: status } = constants

export async function startNodePort(options: NodePortOptions): Promise<NodePort> {
  const { ca, serverCalls = {}, clock, logger } = options
  const sessions = new Map<ServerHttp2Session, ConnectedNode | undefined>()
  const socketOf = new WeakMap<ServerHttp2Session, TLSSocket>()
  const silence = new IdleTimeout<ServerHttp2Session>({
    clock,
    maxMs: nodePortLimits.silentMs,
    onSilent: session => {
      logger.debug({ node: sessions.get(session)?.name }, 'a client agent timed out; closing its connection')
      session.destroy()
      // A session does not close while a write is blocked.
      socketOf.get(session)?.destroy()
    },
  })
  const watch = (session: ServerHttp2Session) => {
    const hasProgress = progressProbe(session.socket)
    let stepsWithoutPing = 0
    session.on('ping', () => {
      stepsWithoutPing = 0
      silence.heard(session)
      hasProgress()
    })
    silence.heard(session, () => {
      stepsWithoutPing += 1
      if (session.destroyed || !hasProgress()) return false
      // The agent's PINGs wait behind its upload, so it receives no ACKs. This shows it that the upload arrives.
      if (stepsWithoutPing > 2) session.ping(() => undefined)
      return true
    })
  }
  const first = await ca.issueServerCertificate()
  let current: ServerCertificate = first
  const context = () => ({
    ...ruleOptions({ minVersion: 'TLSv1.3', cipherSuites: [] }),
    key: current.privateKeyPem,
    cert: current.certPem,
    ...trustOnly(ca.roots().value.roots.map(root => root.rootCert)),
  })
  const tls = createTlsServer({
    ...context(),
    ALPNProtocols: [nodeProtocol],
    handshakeTimeout: nodePortLimits.handshakeTimeoutMs,
    requestCert: true,
    // An agent without a certificate may ask to join.
    rejectUnauthorized: false,
    SNICallback: (name, done) => {
      // Agents that have joined ask for the server by the trust domain of the cluster.
      try {
        const own = name.endsWith(`.${ca.trustDomain}`) ? undefined : options.ownCertificate?.()
        // The CAs of this context verify the client.
        done(null, own && createSecureContext({ ...context(), ...own }))
      } catch (error) {
        logger.error(
          { error: messageOf(error) },
          'the certificate of tls.internal_rpc or tls.defaults cannot be used; agents that join by ca_file are refused',
        )
        done(error as Error)
      }
    },
  })
  trustIntermediates(tls)
  const { maxAgents = nodePortLimits.agents, maxStrangers = nodePortLimits.strangers } = options
  tls.maxConnections = maxAgents + maxStrangers
  const http2 = createHttp2Server({
    maxSessionMemory: 64,
    maxOutstandingPings: 100,
    settings: { maxConcurrentStreams: nodePortLimits.streams, initialWindowSize: nodePortLimits.windowBytes },
  })
  const sockets = new OpenSockets()
  sockets.follow(tls)
  const strangers = new UnauthenticatedConnections(maxStrangers)
  tls.on('connection', socket => {
    socket.on('error', () => socket.destroy())
    strangers.add(socket)
  })
  tls.on('tlsClientError', error => logger.debug({ error: messageOf(error) }, 'the handshake with an agent failed'))
  tls.on('secureConnection', (socket: TLSSocket) => {
    socket.on('error', () => socket.destroy())
    if (socket.alpnProtocol !== nodeProtocol) return void socket.destroy()
    socket.setNoDelay(true)
    http2.once('session', session => socketOf.set(session, socket))
    http2.emit('connection', socket)
  })
  http2.on('sessionError', error => logger.debug({ error: messageOf(error) }, 'the connection of an agent failed'))
  const duplicates = new DuplicateAgents(options)
  let refusal: string | undefined
  const end = (session: ServerHttp2Session, reason: string) => {
    session.goaway(constants.NGHTTP2_ENHANCE_YOUR_CALM, 0, Buffer.from(reason))
    session.close()
  }
  const sendAway = (session: ServerHttp2Session, reason: string) => {
    if (session.destroyed) return
    end(session, reason)
    // Calls may wait for changes.
    clock.after(refusedTimeoutMs, () => session.destroy())
  }
  http2.on('session', session => {
    const socket = session.socket as TLSSocket
    const known = callerOf(socket, options)
    if (known instanceof OtherServer) return serveServer(session, socket, known)
    if (refusal !== undefined) return refuseAgent(session, refusal)
    if (known instanceof MeshError && known.code === 'unavailable') return refuseAgent(session, known.message)
    if (sessions.size >= maxAgents) {
      return end(session, `this server has the connections of ${maxAgents} agents, which is the limit; remove nodes that are not needed`)
    }
    const problem = isNode(known) ? known.handlers.problemOf(known.id, peerLeaf(socket)!) : undefined
    const node = typeof problem === 'string' ? refusedNode(problem) : known
    const judged = typeof problem === 'object' ? refusalOf(problem) : undefined
    sessions.set(session, isNode(node) ? node : undefined)
    session.on('error', () => undefined)
    session.setLocalWindowSize(nodePortLimits.windowBytes * 4)
    const open = isNode(node) ? node.handlers.connected(node, () => answers(session, clock)) : undefined
    if (open) {
      strangers.isNode(socket)
      watch(session)
    }
    const endSoon = () => clock.after(nodePortLimits.joinTimeoutMs, () => session.destroy())
    let patience = open ? undefined : endSoon()
    void judged?.then(error => {
      if (error && !session.destroyed) patience = endSoon()
    })
    session.on('close', () => {
      sessions.delete(session)
      patience?.cancel()
      open?.close(silence.forget(session))
      if (isNode(node)) duplicates.closed(session, node)
    })
    session.on('stream', (stream, headers) => {
      stream.on('error', () => stream.destroy())
      if (headers[path] === nodeApi.hello) return void answer(stream, () => greet(stream, isNode(node) ? node : undefined))
      if (node instanceof MeshError) return refuse(stream, node)
      if (node === undefined) return void answer(stream, () => joinOver(socket, stream, headers))
      const process = headers[agentProcess]
      if (typeof process === 'string') node.process = process
      const duplicate = duplicates.problemOf(session, node)
      if (!judged && !duplicate) return serve(stream, headers, node)
      void Promise.all([judged, duplicate]).then(([refusal, conflict]) => {
        const error = refusal ?? conflict
        if (error) refuse(stream, error)
        else serve(stream, headers, node)
      })
    })
  })

  /** It may open tunnels, and make the calls of `serverApi`. */
  function serveServer(session: ServerHttp2Session, socket: TLSSocket, { address }: OtherServer): void {
    sessions.set(session, undefined)
    session.setLocalWindowSize(nodePortLimits.windowBytes * 4)
    strangers.isNode(socket)
    watch(session)
    session.on('error', () => undefined)
    session.on('close', () => {
      sessions.delete(session)
      silence.forget(session)
    })
    session.on('stream', (stream, headers) => {
      stream.on('error', () => stream.destroy())
      if (headers[method] === 'CONNECT') return openTunnel(stream, headers, { kind: 'server', address })
      void answer(stream, async () => {
        const name = String(headers[path])
        const call = Object.hasOwn(serverCalls, name) ? serverCalls[name] : undefined
        if (!call) throw new MeshError('unsupported', `this server does not know the call ${name} of another server; update it`)
        return asJson(call(await readLimited(stream, nodePortLimits.callBytes)))
      })
    })
  }

  /** Tells an agent the other servers, if it asks. */
  function refuseAgent(session: ServerHttp2Session, reason: string): void {
    session.on('error', () => undefined)
    const patience = clock.after(nodePortLimits.joinTimeoutMs, () => session.destroy())
    session.on('close', () => patience.cancel())
    session.on('stream', (stream, headers) => {
      stream.on('error', () => stream.destroy())
      if (headers[path] !== nodeApi.hello) return end(session, reason)
      void answer(stream, async () => {
        const { readsRefusal } = parsed(Generations, await readLimited(stream, nodePortLimits.joinBytes))
        if (!readsRefusal) end(session, reason)
        return asJson({ ...greeting(await options.generation?.()), refusal: reason } satisfies Greeting)
      })
    })
  }

  let isReplaced = false
  /** Tells an agent the generation of this server. An agent that has seen a higher one goes on to another server. */
  async function greet(stream: ServerHttp2Stream, node: ConnectedNode | undefined): Promise<Uint8Array> {
    const { generation: seen, nowMs } = parsed(Generations, await readLimited(stream, nodePortLimits.joinBytes))
    if (node?.name && nowMs !== undefined) node.handlers.noteClock?.(node.name, nowMs)
    const generation = (await options.generation?.()) ?? 0
    if (seen > generation && node && !isReplaced) {
      isReplaced = true
      logger.error(
        { generation, seen },
        'this server was replaced by another one, which was restored from its backup; stop it: hosts refuse it, and what is changed here has no effect on them',
      )
    }
    return asJson({ ...greeting(generation), ...(node && options.shouldMove?.() && { shouldMove: true }) } satisfies Greeting)
  }

  function greeting(generation = 0): Greeting {
    const servers = options.serverAddresses?.()
    return { generation, ...(servers && { servers: [...servers] }) }
  }

  function serve(stream: ServerHttp2Stream, headers: IncomingHttpHeaders, node: ConnectedNode): void {
    if (headers[method] === 'CONNECT') {
      const { id, name, address, partition } = node
      return openTunnel(stream, headers, {
        kind: 'node',
        id,
        node: name,
        address,
        partition,
        ...(translateWanHeader in headers && { translateWanAddrs: true }),
      })
    }
    void answer(stream, async () => {
      const name = String(headers[path])
      if (name === nodeApi.renew) {
        const request = parsed(RenewRequest, await readLimited(stream, nodePortLimits.joinBytes))
        return asJson(await options.renew(request, node))
      }
      const call = Object.hasOwn(node.handlers.calls, name) ? node.handlers.calls[name] : undefined
      if (!call) throw new MeshError('unsupported', `this server does not know the call ${name}; update the server before its agents`)
      const gone = new AbortController()
      stream.once('close', () => gone.abort())
      return call(await readLimited(stream, nodePortLimits.callBytes), node, gone.signal)
    })
  }

  async function joinOver(socket: TLSSocket, stream: ServerHttp2Stream, headers: IncomingHttpHeaders): Promise<Uint8Array> {
    const channel = {
      address: socket.remoteAddress ?? '',
      exported: (label: string) => socket.exportKeyingMaterial(exportedBytes, label, Buffer.alloc(0)),
    }
    if (headers[path] === nodeApi.proof) return asJson(options.prove(channel))
    if (headers[path] !== nodeApi.join) {
      throw new MeshError('permission-denied', 'this agent has no certificate of the cluster; it has to join first')
    }
    return asJson(await options.join(joinRequestOf(await readLimited(stream, nodePortLimits.joinBytes)), channel))
  }

  function openTunnel(stream: ServerHttp2Stream, headers: IncomingHttpHeaders, from: Origin): void {
    if (headers[authority] !== nodeApi.tunnel) return refuse(stream, new MeshError('not-found', 'there is no such tunnel'))
    stream.respond({ [status]: 200 })
    options.serve(new Tunnel(stream), from)
  }

  async function answer(stream: ServerHttp2Stream, make: () => Promise<Uint8Array>): Promise<void> {
    try {
      const body = await make()
      if (stream.destroyed) return
      stream.respond({ [status]: 200 })
      stream.end(body)
    } catch (error) {
      if (!(error instanceof MeshError)) logInternalError(logger, error, 'serving a client agent')
      refuse(stream, error)
    }
  }

  let { droppedRoots } = ca
  const rotation = keepCertificateFresh(first, {
    ca,
    issue: () => ca.issueServerCertificate(),
    use: next => {
      current = next
      tls.setSecureContext(context())
      trustIntermediates(tls)
      if (ca.droppedRoots === droppedRoots) return
      droppedRoots = ca.droppedRoots
      // The holder of a dropped root's key may have forged the certificate of any open connection. Agents first need theirs to renew.
      const suspect = [...sessions.keys()]
      clock.after(nodePortLimits.droppedRootGraceMs, () => suspect.forEach(session => session.destroy()))
    },
    server: 'node',
    clock,
    logger,
  })
  const close = async () => {
    rotation.close()
    silence.close()
    const closed = new Promise(resolve => tls.close(resolve))
    for (const session of sessions.keys()) session.destroy()
    sockets.destroy()
    http2.close()
    await closed
  }
  tls.listen(options.port, options.host)
  try {
    await once(tls, 'listening')
  } catch (error) {
    rotation.close()
    silence.close()
    throw new MeshError(
      'unavailable',
      `cannot listen for agents of other hosts on ${options.host}:${options.port}: ${messageOf(error)}; stop the process that uses it, or set ports.server`,
      { cause: error },
    )
  }
  return {
    port: (tls.address() as AddressInfo).port,
    disconnect(id, partition = defaultPartition) {
      for (const [session, node] of sessions) {
        if (node?.id !== id || node.partition !== partition) continue
        logger.debug({ node: node.name, id }, 'closing the connections of a node')
        session.destroy()
      }
    },
    dismiss(partition, reason) {
      for (const [session, node] of sessions) if (node?.handlers === partition) sendAway(session, reason)
    },
    expectRush: () => silence.expectRush(),
    refuse(reason) {
      refusal = reason
      if (reason === undefined) return
      for (const [session, node] of sessions) if (node) sendAway(session, reason)
    },
    close,
  }
}

/** The code and text of an error, for the other end. */
function refuse(stream: ServerHttp2Stream, error: unknown): void {
  if (stream.destroyed || stream.headersSent) return void stream.destroy()
  const known = error instanceof MeshError
  stream.respond({ [status]: 400, 'error-code': known ? error.code : 'internal' })
  stream.end(known ? error.message : 'internal error; see the log of the server')
}
