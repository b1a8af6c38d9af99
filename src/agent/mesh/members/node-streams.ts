/**
 * Serves the HTTP/2 streams of the node port: greetings, joins, calls and tunnels. node-sessions.ts authenticates each connection, and calls only the
 * methods that its peer may use.
 */
import { constants, type IncomingHttpHeaders, type ServerHttp2Stream } from 'node:http2'
import type { Duplex } from 'node:stream'
import type { TLSSocket } from 'node:tls'
import { MeshError } from '../../../lib/errors.ts'
import { isTooOld, tooOldText } from '../../../lib/version.ts'
import { logInternalError } from '../../../lib/internal-error.ts'
import type { Logger } from '../../../lib/log.ts'
import type { Origin } from '../../../lib/net/origin.ts'
import { readLimited } from '../../../lib/net/read-limited.ts'
import { exportedBytes } from '../../../wire/cluster/join-proofs.ts'
import {
  Generations,
  type Greeting,
  nodeApi,
  RenewRequest,
  translateWanHeader,
  type JoinReply,
  type JoinRequest,
  type ServerProof,
} from '../../../wire/cluster/node-link.ts'
import { Tunnel } from '../../lib/tunnel.ts'
import { asJson, joinRequestOf, parsed } from './call-body.ts'
import type { JoinedNode } from './joined-node.ts'
import type { ConnectedNode, OtherServer } from './node-callers.ts'
import { nodePortLimits } from './node-port-limits.ts'
import type { JoinChannel } from './proofs.ts'

export interface NodeStreamsOptions {
  join(request: JoinRequest, channel: JoinChannel): Promise<JoinReply>
  prove(channel: JoinChannel): ServerProof
  renew(request: RenewRequest, from: JoinedNode): Promise<JoinReply>
  /** The generation of this server, which rises when a restored server takes over the cluster. */
  generation?: () => Promise<number>
  /** The `host:port` addresses at which agents reach the live servers; undefined for a single server. */
  serverAddresses?: () => readonly string[] | undefined
  /** Decides whether an agent that asks should go to another server, which has fewer nodes. */
  shouldMove?: () => boolean
  /** Serves the HTTP API on a tunnel. */
  serve: (tunnel: Duplex, from: Origin) => void
  /** The handlers of calls from other servers, by path; see `serverApi`. */
  serverCalls?: Readonly<Record<string, (body: Buffer) => unknown>>
  logger: Logger
}

const { HTTP2_HEADER_METHOD: method, HTTP2_HEADER_PATH: path, HTTP2_HEADER_AUTHORITY: authority, HTTP2_HEADER_STATUS: status } = constants

export class NodeStreams {
  readonly #options: NodeStreamsOptions
  /** Set once the replacement of this server has been logged. */
  #isReplaced = false

  constructor(options: NodeStreamsOptions) {
    this.#options = options
  }

  /**
   * Sends an agent this server's generation, which rises when a restored server takes over. An agent that has seen a higher one tries
   * another server.
   */
  greet(stream: ServerHttp2Stream, node: ConnectedNode | undefined): void {
    void this.#answer(stream, async () => {
      const { generation: seen, nowMs, protocol } = parsed(Generations, await readLimited(stream, nodePortLimits.joinBytes))
      if (isTooOld(protocol)) throw new MeshError('unsupported', tooOldText('This agent'))
      if (node?.name) node.handlers.noteClock?.(node.name, nowMs)
      const generation = (await this.#options.generation?.()) ?? 0
      if (seen > generation) node?.handlers.noteReplaced?.(seen)
      if (seen > generation && node && !this.#isReplaced) {
        this.#isReplaced = true
        this.#options.logger.error(
          { generation, seen },
          'this server was replaced by another one, which was restored from its backup; stop it: hosts refuse it, and what is changed here has no effect on them',
        )
      }
      return asJson({ ...this.#greeting(generation), ...(node && this.#options.shouldMove?.() && { shouldMove: true }) } satisfies Greeting)
    })
  }

  /** Sends a refused agent the reason and the addresses of the other servers. */
  greetRefused(stream: ServerHttp2Stream, reason: string): void {
    void this.#answer(stream, async () => {
      await readLimited(stream, nodePortLimits.joinBytes)
      return asJson({ ...this.#greeting(await this.#options.generation?.()), refusal: reason } satisfies Greeting)
    })
  }

  /** An agent without a certificate may ask for the server's proof, and to join. */
  serveJoin(stream: ServerHttp2Stream, headers: IncomingHttpHeaders, socket: TLSSocket): void {
    void this.#answer(stream, async () => {
      const channel = {
        address: socket.remoteAddress ?? '',
        exported: (label: string) => socket.exportKeyingMaterial(exportedBytes, label, Buffer.alloc(0)),
      }
      if (headers[path] === nodeApi.proof) return asJson(this.#options.prove(channel))
      if (headers[path] !== nodeApi.join) {
        throw new MeshError('permission-denied', 'this agent has no certificate of the cluster; it has to join first')
      }
      return asJson(await this.#options.join(joinRequestOf(await readLimited(stream, nodePortLimits.joinBytes)), channel))
    })
  }

  /** A node may open tunnels, renew its certificate, and make the calls of its partition's handlers. */
  serveNode(stream: ServerHttp2Stream, headers: IncomingHttpHeaders, node: ConnectedNode): void {
    if (headers[method] === 'CONNECT') {
      const { id, name, address, partition } = node
      return this.#openTunnel(stream, headers, {
        kind: 'node',
        id,
        node: name,
        address,
        partition,
        ...(translateWanHeader in headers && { translateWanAddrs: true }),
      })
    }
    void this.#answer(stream, async () => {
      const name = String(headers[path])
      if (name === nodeApi.renew) {
        const request = parsed(RenewRequest, await readLimited(stream, nodePortLimits.joinBytes))
        return asJson(await this.#options.renew(request, node))
      }
      const call = Object.hasOwn(node.handlers.calls, name) ? node.handlers.calls[name] : undefined
      if (!call) throw new MeshError('unsupported', `this server does not know the call ${name}; update the server before its agents`)
      const gone = new AbortController()
      stream.once('close', () => gone.abort())
      return call(await readLimited(stream, nodePortLimits.callBytes), node, gone.signal)
    })
  }

  /** Another server may open tunnels, and make the calls of `serverApi`. */
  serveServer(stream: ServerHttp2Stream, headers: IncomingHttpHeaders, { address }: OtherServer): void {
    if (headers[method] === 'CONNECT') return this.#openTunnel(stream, headers, { kind: 'server', address })
    void this.#answer(stream, async () => {
      const { serverCalls = {} } = this.#options
      const name = String(headers[path])
      const call = Object.hasOwn(serverCalls, name) ? serverCalls[name] : undefined
      if (!call) throw new MeshError('unsupported', `this server does not know the call ${name} of another server; update it`)
      return asJson(await call(await readLimited(stream, nodePortLimits.callBytes)))
    })
  }

  #greeting(generation = 0): Greeting {
    const servers = this.#options.serverAddresses?.()
    return { generation, ...(servers && { servers: [...servers] }) }
  }

  #openTunnel(stream: ServerHttp2Stream, headers: IncomingHttpHeaders, from: Origin): void {
    if (headers[authority] !== nodeApi.tunnel) return refuseStream(stream, new MeshError('not-found', 'there is no such tunnel'))
    stream.respond({ [status]: 200 })
    this.#options.serve(new Tunnel(stream), from)
  }

  async #answer(stream: ServerHttp2Stream, make: () => Promise<Uint8Array>): Promise<void> {
    try {
      const body = await make()
      if (stream.destroyed) return
      stream.respond({ [status]: 200 })
      stream.end(body)
    } catch (error) {
      if (!(error instanceof MeshError)) logInternalError(this.#options.logger, error, 'serving a client agent')
      refuseStream(stream, error)
    }
  }
}

/** Responds with the code and text of the error. The text of an unexpected error is not sent. */
export function refuseStream(stream: ServerHttp2Stream, error: unknown): void {
  if (stream.destroyed || stream.headersSent) return void stream.destroy()
  const known = error instanceof MeshError
  stream.respond({ [status]: 400, 'error-code': known ? error.code : 'internal' })
  stream.end(known ? error.message : 'internal error; see the log of the server')
}
