/**
 * All listening sockets of a proxy by their purpose: `public`, `upstream api`, `gateway lan`, `admin`. A socket that was inherited under
 * the same name and address is used before a new one is bound, so no connection waiting in its queue is lost. All of them can be passed
 * on to a successor.
 */
import { randomBytes } from 'node:crypto'
import { chmodSync, lstatSync, renameSync } from 'node:fs'
import { isIP, SocketAddress, type AddressInfo, type Server, type Socket } from 'node:net'
import { dirname, join } from 'node:path'
import { handleOf } from '../../lib/node-internals/handles.ts'
import type { MeshError } from '../../lib/errors.ts'
import { unrefInApp } from '../../lib/net/unref-sockets.ts'
import { clearSocketFile, fitsSocketPath, maxSocketPathBytes, removeSocketFile, unsharedStats } from '../../lib/net/socket-file.ts'
import { refuseAtLimit } from '../io/limit-alert.ts'
import type { Siblings } from './siblings.ts'
import type { Self } from '../../mesh/snapshot/snapshot.ts'

/** The settings of a proxy's scrape port and statsd sinks. */
export type OutletSettings = Pick<Self, 'service' | 'proxyId' | 'datacenter' | 'metrics'>

/** Where to listen. `path` takes precedence. */
export interface BindAddress {
  address: string
  port: number
  path?: string | undefined
  /** Mode of the socket file. */
  mode?: number | undefined
}

/** Provides sockets that other processes have bound: a predecessor, systemd, or the supervisor of several workers. */
export interface SocketSource {
  /** The socket of that name, in a form that `server.listen` accepts. Undefined if this process has to bind it itself. */
  claim(name: string): Promise<unknown>
  /**
   * Returns the state of a port without claiming its socket. If the source lacks the socket, it calls `probe` while no other worker can
   * bind the port.
   */
  stateOf?(name: string, probe: () => Promise<PortState>): Promise<PortState>
  /** Called after this process has bound a socket, which may then be shared with other processes, or has failed to. */
  bound?(name: string, server: Server): void
  failed?(name: string): void
  /** Called with all open sockets whenever they change. */
  changed?(open: readonly OpenSocket[]): void
  /**
   * Set if another process serves and sends the metrics of all workers together. Called with the settings of each plan. In a shared
   * process, `scope` is the proxy id, and a last call without settings follows when that sidecar ends.
   */
  outlets?(settings: OutletSettings | undefined, scope?: string): void
  /** Returns the address for Prometheus while that other process cannot bind it. */
  unboundOutlet?(scope?: string): string | undefined
  /** Returns the free port which that other process has taken for Prometheus. */
  freeOutletPort?(scope?: string): number | undefined
  /** The channel to the other workers. Set only in a worker. */
  readonly siblings?: Siblings
  /** Passes connections to the first worker. Set only in a worker. */
  readonly firstWorker?: FirstWorker | undefined
  /** Called when the proxy is ready. Sockets that were not claimed are no longer needed. */
  settled(): void
  /** Other processes accept on the same sockets, so this one does not delete their files. */
  readonly shared: boolean
  /** This process is the successor in a hot restart. Its predecessor serves until this one is ready. */
  readonly succeeds: boolean
}

/** Moves connections to the first worker of a mesh gateway, which has the reverse sessions. */
export interface FirstWorker {
  readonly isThisProcess: boolean
  /** Sends the socket to the first worker, and closes it in this process. */
  pass(socket: Socket, state: PassedState): void
  onConnection?: (socket: Socket, state: PassedState) => void
}

/** The state that a worker sends with a connection when it passes it to the first worker. */
export interface PassedState {
  table: 'wan' | 'lan'
  sni: string
  /** The ClientHello in base64. */
  hello: string
}

/** State of a port: `inherited` from a predecessor, `available` to bind, or `taken` by an unrelated listener. */
export type PortState = 'inherited' | 'available' | 'taken'

/** Returns false to refuse a connection that the named socket has accepted. */
export type Admit = (name: string, socket: { once(event: 'close', listener: () => void): unknown }) => boolean

/** The name of a sidecar's socket in a shared process. */
export function scopedName(proxyId: string, name: string): string {
  return `${JSON.stringify(proxyId)} ${name}`
}

export interface OpenSocket {
  name: string
  /** File of a unix socket. */
  path?: string | undefined
}

/** An address that could not be bound. Its listener keeps retrying. */
export interface BindFailure {
  error: MeshError
  /** When the last failed attempt began (monotonic). */
  beganMs: number
  retryNow(): void
}

interface OwnedSocket {
  name: string
  /** The file of a unix socket. The inode shows whether the file is still the one that this process created or took over. */
  file: { path: string; ino: bigint } | undefined
}

export class ListeningSockets {
  readonly #source: SocketSource | undefined
  readonly #admit: Admit | undefined
  readonly #owned = new Map<Server, OwnedSocket>()
  readonly #retired = new Set<Server>()
  readonly #failures = new Map<object, BindFailure>()
  /** Called when a failed address is bound after all, or is no longer needed. */
  onFailureCleared: () => void = () => {}
  #stopped = false
  #handedOver = false

  constructor(source?: SocketSource, admit?: Admit) {
    this.#admit = admit
    this.#source = source
  }

  /** True once the proxy has stopped accepting and will not start again. */
  get stopped(): boolean {
    return this.#stopped
  }

  /** True in a process that replaces another one. */
  get isSuccessor(): boolean {
    return this.#source?.succeeds === true
  }

  /** Returns a listening server that `make` created. Throws the system's error if the address cannot be bound. */
  async listen<S extends Server>(name: string, at: BindAddress, make: () => S): Promise<S> {
    const claimed = await this.#source?.claim(name)
    if (claimed !== undefined) {
      const server = make()
      if (adopt(server, claimed, at)) return this.#own(name, server, at)
      server.close()
    }
    try {
      const server = make()
      await bind(server, at)
      this.#source?.bound?.(name, server)
      return this.#own(name, server, at)
    } catch (error) {
      this.#source?.failed?.(name)
      throw error
    }
  }

  /** Addresses that could not be bound so far. */
  get failures(): readonly BindFailure[] {
    return [...this.#failures.values()]
  }

  /** Called by a listener after a failed attempt, and with undefined when its address is bound or no longer needed. */
  report(listener: object, failure: BindFailure | undefined): void {
    if (failure) this.#failures.set(listener, failure)
    else if (this.#failures.delete(listener)) this.onFailureCleared()
  }

  /** Closes one listening socket. Open connections stay. */
  release(server: Server): void {
    if (server.listening) server.close()
    this.#retired.delete(server)
    const owned = this.#owned.get(server)
    if (!owned) return
    this.#owned.delete(server)
    const { file } = owned
    if (file && !this.#handedOver && this.#source?.shared !== true && inode(file.path) === file.ino) removeSocketFile(file.path)
    this.#changed()
  }

  /** Frees the name of a TCP socket. It accepts connections until it is released, but no other process inherits it. */
  retire(server: Server): void {
    this.#owned.delete(server)
    this.#retired.add(server)
    this.#changed()
  }

  /** Closes all sockets but the admin socket, which then reports that the proxy is draining. */
  stop(): void {
    this.#stopped = true
    for (const [server, { name }] of this.#owned) if (name !== adminSocket) this.release(server)
    for (const server of this.#retired) this.release(server)
  }

  /** Closes all sockets after another process has taken them over. Their files stay. */
  handOver(): void {
    this.#stopped = this.#handedOver = true
    for (const server of [...this.#owned.keys(), ...this.#retired]) this.release(server)
  }

  settled(): void {
    this.#source?.settled()
  }

  /** Descriptors by name, for another process to inherit. */
  descriptors(): Map<string, number> {
    const found = new Map<string, number>()
    for (const [server, { name }] of this.#owned) {
      const fd = handleOf(server)?.fd ?? -1
      if (fd >= 0) found.set(name, fd)
    }
    return found
  }

  #own<S extends Server>(name: string, server: S, { path }: BindAddress): S {
    unrefInApp(server).prependListener('connection', unrefInApp)
    const ino = path === undefined ? undefined : inode(path)
    if (this.#admit) guardConnections(server, name, this.#admit)
    this.#owned.set(server, { name, file: path === undefined || ino === undefined ? undefined : { path, ino } })
    this.#changed()
    return server
  }

  #changed(): void {
    this.#source?.changed?.([...this.#owned.values()].map(({ name, file }) => ({ name, path: file?.path })))
  }
}

export const adminSocket = 'admin'

/** The advice in an ENAMETOOLONG error. The directory must leave 10 bytes for the temporary name that `bind` uses. */
export const shortenPath = `register a path of at most ${maxSocketPathBytes} bytes, in a directory of at most ${maxSocketPathBytes - 10}`

/** Makes `server` listen on an inherited socket. False if it is not a listening socket, or is bound to another address. */
function adopt(server: Server, claimed: unknown, at: BindAddress): boolean {
  // Node also reports an invalid descriptor as an `error` event.
  server.on('error', () => {})
  try {
    server.listen(claimed)
  } catch {
    return false
  }
  if (!server.listening) return false
  const address = server.address() as AddressInfo | null
  // Node does not report the path of an inherited unix socket, so the path is not compared. The socket was claimed by its name (such as
  // `public`), which has to suffice.
  if (address === null || typeof address === 'string') return at.path !== undefined
  if (at.path !== undefined || (at.port !== 0 && address.port !== at.port)) return false
  const wanted = anyOf(at.address)
  return isIP(wanted) === 0 || canonical(wanted) === canonical(address.address)
}

function guardConnections(server: Server, name: string, admit: Admit): void {
  const listeners = server.listeners('connection')
  server.removeAllListeners('connection').on('connection', socket => {
    if (admit(name, socket)) for (const listener of listeners) listener.call(server, socket)
    else if (name === 'public') refuseAtLimit(socket)
    else socket.destroy()
  })
}

function canonical(address: string): string {
  return new SocketAddress({ address, family: isIP(address) === 6 ? 'ipv6' : 'ipv4' }).address
}

function anyOf(address: string): string {
  return address === '' ? '0.0.0.0' : address
}

async function bind(server: Server, { address, port, path, mode }: BindAddress): Promise<void> {
  if (path === undefined) return listening(server, { host: anyOf(address), port })
  if (process.platform === 'win32') return listening(server, { path })
  if (!(await clearSocketFile(path))) throw Object.assign(new Error(`another process answers on ${path}`), { code: 'EADDRINUSE' })
  // Never replaces a regular file or a device.
  if (inode(path) !== undefined) throw Object.assign(new Error(`${path} exists and is not a socket`), { code: 'EEXIST' })
  // Bind a temporary path, then rename the file, so that it appears with its final mode. Node deletes the path that it bound when the
  // server closes, so this also keeps it from deleting the socket file of the new process in a hot restart.
  const passing = join(dirname(path), `.${randomBytes(4).toString('hex')}`)
  if (!fitsSocketPath(path) || !fitsSocketPath(passing)) throw Object.assign(new Error(`${path}: ${shortenPath}`), { code: 'ENAMETOOLONG' })
  await listening(server, { path: passing })
  if (mode !== undefined) chmodSync(passing, mode)
  renameSync(passing, path)
}

function listening(server: Server, options: { host: string; port: number } | { path: string }): Promise<void> {
  return new Promise((resolve, reject) => {
    server.once('error', reject)
    server.listen(options, () => {
      server.off('error', reject)
      resolve()
    })
  })
}

function inode(path: string): bigint | undefined {
  return lstatSync(path, { ...unsharedStats, throwIfNoEntry: false })?.ino
}
