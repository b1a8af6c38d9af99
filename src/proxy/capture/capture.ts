/**
 * Serves the connections that firewall rules redirect to a transparent sidecar, according to their original destination. Its ports are on
 * loopback, and a connection that no rule has redirected is refused: only the captured app may call with this identity. A port that cannot
 * be bound never keeps the sidecar from serving.
 */
import type { RemoteInfo, Socket as UdpSocket } from 'node:dgram'
import { isIP, type Socket } from 'node:net'
import { dialPlain } from '../../lib/dial/connect.ts'
import { toNodeSocket, type ClientSocket } from '../sockets/client-socket.ts'
import { hostPort, type HostPort } from '../../lib/net/address.ts'
import { systemClock } from '../../lib/clock.ts'
import { messageOf } from '../../lib/errors.ts'
import { logInternalError } from '../../lib/internal-error.ts'
import { keyAtPort } from '../../mesh/plan/named-ports.ts'
import type { SidecarPlan } from '../../mesh/plan/plan.ts'
import { outsideMesh, type NameRefusal, type Self } from '../../mesh/snapshot/snapshot.ts'
import { captureAddress, capturePorts, isVirtualAddress } from '../../mesh/plan/transparent.ts'
import type { Transport } from '../../wire/dns/recursors.ts'
import { createTcpServer } from '../../wire/dns/tcp.ts'
import { type NamesFault, probe } from '../../wire/dns/host-names.ts'
import { serveName, type ByNameParts } from '../by-name/name-listeners.ts'
import { RevocableSockets } from '../by-name/revocable-sockets.ts'
import { DestinationAddresses } from '../control/destination-addresses.ts'
import { resetWhenHeard } from '../outbound/outbound-tcp.ts'
import { Listener } from '../sockets/listener.ts'
import { openTunnel } from '../sockets/tunnel.ts'
import { FailureLog } from '../telemetry/failure-log.ts'
import { DnsRelay } from './dns-relay.ts'
import { peekHost } from './host-peek.ts'
import { HostWideNames } from './host-wide-names.ts'
import { MeshDns } from './mesh-dns.ts'
import { checkNames } from './names-check.ts'
import { NamesWatch } from './names-watch.ts'
import { bindSharedUdp, loadSystemCalls, originalDestination } from './system-sockets.ts'
import { AppAddress } from '../inbound/app-address.ts'
import type { CallerObserver } from '../inbound/caller-observer.ts'

const passTimeoutMs = 30_000
const usualHosts = ['127.0.0.1', '::1']

export class Capture {
  readonly #appAddress: AppAddress
  readonly #observer: CallerObserver | undefined
  readonly #parts: ByNameParts
  readonly #failures: FailureLog
  readonly #dns: MeshDns
  readonly #relay: DnsRelay
  readonly #hostWide: HostWideNames
  /** Connections of callers without mTLS. */
  readonly #plaintext: RevocableSockets
  /**
   * The local port and destination of each connection that this sidecar has opened to a host outside the mesh. If such a connection arrives
   * at the capture port, the firewall rules redirect the sidecar's own traffic in a loop.
   */
  readonly #ownFlows = new Set<string>()
  #listeners: Listener[] = []
  #udp: UdpSocket[] = []
  #listensAt = ''
  #namesWatch: NamesWatch | undefined
  readonly #destinations = new DestinationAddresses()
  #self: Self | undefined

  /** Throws if this host cannot capture. */
  constructor(parts: ByNameParts, appAddress = new AppAddress(), observer?: CallerObserver) {
    loadSystemCalls()
    this.#parts = parts
    this.#appAddress = appAddress
    this.#observer = observer
    this.#plaintext = new RevocableSockets(parts.cpuBudget)
    this.#failures = new FailureLog(parts.logger)
    this.#dns = new MeshDns(parts.resolver)
    this.#hostWide = new HostWideNames(parts.cacheDir, parts.logger)
    this.#relay = new DnsRelay(
      message => this.#dns.answer(message),
      () => this.#failures.report('warn', '', `refused a DNS query: ${loopText()}`),
    )
  }

  /** The result of the last check of the host's names; undefined without one. */
  get namesFaults(): NamesFault[] | undefined {
    return this.#namesWatch?.faults
  }

  /** Resolves after the first attempt to bind each port. */
  async update(plan: SidecarPlan): Promise<void> {
    const { self, captured } = plan
    this.#destinations.follow(captured)
    // When the pod leaves `observe` mode, close the plaintext connections, because that mode also allowed them to ports other than the
    // service's.
    if (this.#self?.pod?.mode === 'observe' && self.pod?.mode !== 'observe') this.#plaintext.permit(false)
    const { transparent, hostWide, service } = (this.#self = self)
    this.#plaintext.permit(transparent?.isPermissive === true)
    if (hostWide) this.#hostWide.update(plan)
    const own = captureAddress(service)
    const listensAt = JSON.stringify([own, transparent?.outboundPort, hostWide])
    if (listensAt !== this.#listensAt) {
      this.#stopListening()
      this.#listensAt = listensAt
      if (hostWide) this.#listenForHost(own, hostWide)
      else if (transparent) this.#listenForApp(own, transparent.outboundPort)
    }
    await Promise.all(this.#listeners.map(each => each.firstAttempt()))
  }

  #listenForApp(own: string, port: number): void {
    for (const host of [own, ...usualHosts]) {
      this.#listen('capture', { host, port }, socket => this.#serve(socket))
      this.#forwardDns({ host, port: capturePorts.dns })
      this.#relayDns({ host, port: capturePorts.dnsRelay })
    }
    this.#forwardDns({ host: own, port: capturePorts.stubZone })
  }

  #listenForHost(own: string, { dns, isCaptured }: NonNullable<Self['hostWide']>): void {
    if (isCaptured) this.#captureForHost(own, this.#hostWide.port)
    const at = { host: dns.address, port: dns.port }
    this.#serveDns('DNS of the host', at, async message => this.#hostWide.respond(message))
    this.#namesWatch = new NamesWatch(() => checkNames({ dns: at, isCaptured, wanted: this.#hostWide.table }), systemClock)
  }

  /** Takes any free port if another program has this one. The root process reads the port from the list of names. */
  #captureForHost(host: string, port: number): void {
    const onFailure = (code: string) => {
      if (code !== 'EADDRINUSE' || port === 0) return true
      this.#captureForHost(host, 0)
      return false
    }
    const listener = this.#listen('capture', { host, port }, socket => this.#serveHostWide(socket), onFailure)
    listener.whenListening(() => (this.#hostWide.port = listener.port!))
  }

  /**
   * Takes over a connection that arrived at the public port, if its original destination is a port of the app that accepts callers without
   * mTLS. Returns true if it took the connection over.
   */
  takesPlaintext(socket: Socket): boolean {
    const isTaken = this.#forwardsPlaintext(socket)
    const to = this.#observer && originalDestination(socket)
    if (to) this.#observer.plaintext(socket.remoteAddress, to.port, !isTaken)
    return isTaken
  }

  #forwardsPlaintext(socket: Socket): boolean {
    const { transparent, app, pod, localConnectTimeoutMs = 0 } = this.#self ?? {}
    const to = transparent?.isPermissive ? originalDestination(socket) : undefined
    if (app === undefined || to === undefined) return false
    // In `observe` mode, the app is dialled at the address that the caller dialled, so a port that listens only on loopback stays private.
    const isObserved = pod?.mode === 'observe' && to.host === socket.localAddress?.replace(/^::ffff:/, '')
    if (!isObserved && to.port !== app.port) return false
    this.#parts.outbound.track(socket)
    const at = isObserved ? { address: to.host, port: to.port } : app
    void forward(socket, this.#plaintext, this.#appAddress.dial(at, localConnectTimeoutMs))
    return true
  }

  #stopListening(): void {
    for (const each of [...this.#listeners, ...this.#udp]) each.close()
    this.#namesWatch?.close()
    this.#namesWatch = undefined
    this.#listeners = []
    this.#udp = []
  }

  close(): void {
    this.#stopListening()
    this.#dns.close()
    this.#relay.close()
  }

  /**
   * Opens a listener. A failure on 127.0.0.1 or ::1 is logged only at debug level: these addresses are meant for a network namespace with
   * one sidecar, and on a shared host another sidecar may have bound them.
   */
  #listen(
    what: string,
    { host, port }: HostPort,
    onConnection: (socket: ClientSocket) => void,
    onFailure: (code: string) => boolean = () => true,
  ): Listener {
    const { logger, sockets } = this.#parts
    const options = {
      logger,
      sockets,
      plain: 'raw',
      optional: usualHosts.includes(host) ? 'debug' : 'warn',
      onConnection,
      onFailure,
    } as const
    const listener = new Listener({ ...options, at: { address: host, port }, purpose: `${what} at ${host.replace('::1', 'IPv6')}` })
    this.#listeners.push(listener)
    return listener
  }

  /** Serves DNS on a port where the sidecar cannot tell which name server a query was originally sent to. */
  #forwardDns(at: HostPort): void {
    const isStubZone = at.port === capturePorts.stubZone
    this.#serveDns(isStubZone ? 'DNS zone' : 'DNS', at, (message, transport) => this.#dns.respond(message, transport, isStubZone))
  }

  #serveDns(what: string, at: HostPort, answer: (message: Buffer, transport: Transport) => Promise<Buffer | undefined>): void {
    const respond = (message: Buffer, transport: Transport) => this.#guarded(answer(message, transport))
    const { server } = createTcpServer({ respond: message => respond(message, 'tcp'), clock: systemClock, onConnections() {} })
    const onConnection = (socket: ClientSocket) => server.emit('connection', toNodeSocket(socket))
    this.#listenForDns(what, at, onConnection, message => respond(message, 'udp'))
  }

  /**
   * Relays DNS queries to the name server that the app addressed. Linux reports the original destination only for TCP. For UDP, the
   * firewall rules put it into the source address (connect/redirect-rules.ts).
   */
  #relayDns(at: HostPort): void {
    const onConnection = (socket: ClientSocket) => {
      const server = originalDestination(socket)?.host
      if (server === undefined) socket.destroy()
      else void this.#relay.tcp(toNodeSocket(socket), server)
    }
    this.#listenForDns('DNS relay', at, onConnection, (message, { address, port }) =>
      this.#guarded(this.#relay.udp(message, address, port)),
    )
  }

  /** Listens for DNS over TCP and UDP. The UDP port is bound only after the TCP port, so that the same sidecar serves both. */
  #listenForDns(
    what: string,
    at: HostPort,
    onConnection: (socket: ClientSocket) => void,
    respond: (message: Buffer, from: RemoteInfo) => Promise<Buffer | undefined>,
  ): void {
    this.#listen(what, at, onConnection).whenListening(() => {
      try {
        const udp = bindSharedUdp(at).on('error', () => {})
        this.#udp.push(udp)
        udp.on('message', (message, from) => {
          const { address, port } = from
          void respond(message, from).then(reply => reply && port > 0 && this.#udp.includes(udp) && udp.send(reply, port, address))
        })
      } catch (error) {
        this.#parts.logger.warn(
          { address: hostPort(at.host, at.port), code: messageOf(error) },
          'cannot serve DNS over UDP: free the port, then restart',
        )
      }
    })
  }

  #guarded(reply: Promise<Buffer | undefined>): Promise<Buffer | undefined> {
    return reply.catch((error: unknown) => {
      logInternalError(this.#parts.logger, error, 'answering a DNS query')
      return undefined
    })
  }

  /** Serves a connection of any program of the host. It reaches only the names of the plan, and is never passed on. */
  #serveHostWide(client: ClientSocket): void {
    const { outbound } = this.#parts
    const to = originalDestination(client)
    if (to === undefined) return this.#refuse(outbound.trackAsNodeSocket(client), 'it was made directly to the capture port')
    if (to.host === probe.address) return outbound.trackAsNodeSocket(client).end(probe.greeting).destroySoon()
    outbound.track(client)
    const { key, refusal } = this.#hostWide.at(to)
    const upstream = refusal === undefined ? outbound.named(key) : undefined
    if (upstream) return upstream.adopt(client, key)
    this.#refuseName(client, key, refusal ?? { reason: 'unavailable', text: `the plan has no upstream for ${key}` })
  }

  #serve(client: ClientSocket): void {
    const { outbound, resolver } = this.#parts
    const to = originalDestination(client)
    const key = to && (isVirtualAddress(to.host) ? keyAtPort(to.host, to.port, resolver.self) : resolver.capturedKey(to))
    const podKey = key === undefined && to ? resolver.podKey(to) : undefined
    if (key === undefined && podKey === undefined) return this.#serveOutside(client, to)
    outbound.track(client)
    if (typeof key === 'object') return this.#refuseName(client, to!.host, key)
    void this.#serveMesh(client, key ?? podKey!, key === undefined ? to : undefined)
  }

  /**
   * Serves a connection to an address that may be in the mesh. It is forwarded in plaintext to `otherwise` only if the agent has answered
   * that the address is outside the mesh. Without an answer, the connection is reset.
   */
  async #serveMesh(client: ClientSocket, key: string, otherwise: HostPort | undefined): Promise<void> {
    const { resolver } = this.#parts
    const routed = resolver.route(key)
    const found = routed instanceof Promise ? await routed : routed
    if ('adopt' in found) return found.adopt(client, key)
    if (client.destroyed) return
    if ('host' in found) return this.#pass(this.#parts.outbound.trackAsNodeSocket(client), found)
    if (otherwise && found.reason === outsideMesh) return this.#serveOutside(client, otherwise)
    this.#refuseName(client, key, found)
  }

  #refuseName(client: ClientSocket, key: string, refusal: NameRefusal): void {
    this.#parts.resolver.logRefusal(key, refusal, client)
    resetWhenHeard(toNodeSocket(client))
  }

  #serveOutside(client: ClientSocket, to: HostPort | undefined): void {
    const socket = this.#parts.outbound.trackAsNodeSocket(client)
    if (to === undefined)
      return this.#refuse(socket, 'it was made directly to the capture port; see: isthmus connect redirect-traffic --help')
    if (!this.#destinations.hasPort(to.port)) return this.#pass(socket, to)
    peekHost(socket, (host, bytes) => void this.#serveByHost(socket, to, host, bytes))
  }

  /** Routes a connection by the host name from its ClientHello or Host header. If the client sent none, the destination address is used. */
  async #serveByHost(socket: Socket, to: HostPort, host: string, bytes: Buffer): Promise<void> {
    const { resolver } = this.#parts
    const isUnnamed = host === '' || isIP(host) !== 0
    if (isUnnamed) await this.#destinations.resolve(to.port)
    if (socket.destroyed) return
    const key = isUnnamed ? this.#destinations.keyAt(to) : resolver.capturedKey({ host, port: to.port })
    if (key === undefined) return this.#pass(socket, to, bytes)
    socket.unshift(bytes)
    await serveName(socket, key, resolver)
  }

  #pass(socket: Socket, to: HostPort, firstBytes?: Buffer): void {
    if (this.#self!.meshDestinationsOnly)
      return this.#refuse(socket, `${hostPort(to.host, to.port)} is outside the mesh, and the mesh config entry sets MeshDestinationsOnly`)
    if (this.#ownFlows.has(flowOf(socket.remotePort, to))) return this.#refuse(socket, loopText())
    // Node binds the local port in the next tick.
    const noteFlow = (own: Socket) =>
      process.nextTick(() => {
        const flow = flowOf(own.localPort, to)
        this.#ownFlows.add(flow)
        own.once('close', () => this.#ownFlows.delete(flow))
      })
    void forward(socket, this.#parts.outside, dialPlain({ address: to.host, port: to.port }, passTimeoutMs, noteFlow), firstBytes)
  }

  #refuse(socket: Socket, reason: string): void {
    this.#failures.report('warn', '', `refused a connection: ${reason}`)
    resetWhenHeard(socket)
  }
}

function loopText(): string {
  return `the sidecar's own connections are captured; run redirect-traffic with --proxy-uid ${process.getuid!()}`
}

function flowOf(sourcePort: number | undefined, { host, port }: HostPort): string {
  return `${sourcePort} ${host} ${port}`
}

async function forward(socket: Socket, open: RevocableSockets, dialing: ReturnType<typeof dialPlain>, firstBytes?: Buffer): Promise<void> {
  open.add(socket)
  const dialled = await dialing
  if (!dialled.ok) return resetWhenHeard(socket)
  open.add(dialled.stream)
  if (firstBytes) dialled.stream.write(firstBytes)
  openTunnel(socket, dialled.stream, { idleMs: Infinity, lingers: true })
}
