/**
 * The registry of a proxy's open connections. A drain ends when the registry is empty, so every listener must add what it accepts to a group. A
 * group counts until its last connection has closed, even if its owner has dropped it.
 */
import { ChurnMap } from '../../lib/collections/churn.ts'
import type { ByteStream } from './byte-stream.ts'
import { cutConnection } from './retire.ts'
import type { ServedConnection } from './served-connection.ts'

/** A door is the direction of a listener. `expose` covers exposed paths and health ports, and is not shown in the metric. */
const allDoors = ['inbound', 'outbound', 'gateway', 'expose'] as const
export type Door = (typeof allDoors)[number]

const pollMs = 25

interface DoorState {
  /** The groups that have connections. */
  readonly groups: Set<Pick<ConnectionSet, 'drain' | 'has' | typeof Symbol.iterator>>
  size: number
  isDraining: boolean
}

const newDoor = (): DoorState => ({ groups: new Set(), size: 0, isDraining: false })

export class ConnectionSet<S extends ByteStream = ByteStream> {
  readonly #door: DoorState
  /**
   * Each open socket with the object that serves it. The value is undefined until the protocol is known, and if the owner drains the
   * connection itself.
   */
  readonly #open = new ChurnMap<S, ServedConnection | undefined>()

  /**
   * No drain waits for a set that is created without `door`. Create sets with `ConnectionRegistry.group` instead, unless another group
   * already tracks the same connections.
   */
  constructor(door = newDoor()) {
    this.#door = door
  }

  get size(): number {
    return this.#open.size
  }

  get isDraining(): boolean {
    return this.#door.isDraining
  }

  /** Tracks a connection until it closes, or sets the object that serves it. The connection is drained at once if a drain has begun. */
  add(socket: S, served?: ServedConnection): void {
    if (!this.#open.has(socket)) {
      if (socket.destroyed) return
      if (this.#open.size === 0) this.#door.groups.add(this)
      this.#door.size += 1
      socket.once('close', () => this.delete(socket))
    }
    this.#open.set(socket, served)
    if (this.#door.isDraining) served?.drain()
  }

  delete(socket: S): void {
    if (!this.#open.delete(socket)) return
    this.#door.size -= 1
    if (this.#open.size === 0) this.#door.groups.delete(this)
  }

  has(socket: S): boolean {
    return this.#open.has(socket)
  }

  servedOf(socket: S): ServedConnection | undefined {
    return this.#open.get(socket)
  }

  [Symbol.iterator](): IterableIterator<[S, ServedConnection | undefined]> {
    return this.#open[Symbol.iterator]()
  }

  reauthorize(): void {
    for (const served of this.#open.values()) served?.reauthorize()
  }

  drain(): void {
    for (const served of this.#open.values()) served?.drain()
  }

  /**
   * Closes all connections at once. A connection is reset if a normal close could look like the end of its data (see `cutConnection`).
   * `isUnframed` is the default for connections whose protocol does not say whether that is so.
   */
  cut(isUnframed = false): void {
    for (const [socket, served] of this.#open) cutConnection(socket, served?.isUnframed ?? isUnframed)
  }
}

export class ConnectionRegistry {
  readonly #doors: Record<Door, DoorState> = { inbound: newDoor(), outbound: newDoor(), gateway: newDoor(), expose: newDoor() }
  readonly #gauges: Map<Door, () => number> | undefined

  /** For each door that the proxy has, a function that counts its open connections is added to `gauges`. */
  constructor(gauges?: Map<Door, () => number>) {
    this.#gauges = gauges
  }

  group<S extends ByteStream>(door: Door): ConnectionSet<S> {
    this.report(door)
    return new ConnectionSet(this.#doors[door])
  }

  /** Adds this listener direction to the gauge of open connections, even before it has a connection group. */
  report(door: Door): void {
    if (door !== 'expose') this.#gauges?.set(door, () => this.size(door))
  }

  size(door: Door): number {
    return this.#doors[door].size
  }

  /** Drains the connections of these doors, also those that are added later. */
  drain(doors: readonly Door[] = allDoors): void {
    for (const name of doors) {
      const door = this.#doors[name]
      door.isDraining = true
      for (const group of door.groups) group.drain()
    }
  }

  /** Resolves when the connections of a door have sent nothing for `quietMs` and have nothing queued, or after `limitMs`. */
  async whenSilent(door: Door, { limitMs, quietMs }: { limitMs: number; quietMs: number }): Promise<void> {
    const sockets = () => [...this.#doors[door].groups].flatMap(group => Array.from(group, ([socket]) => socket))
    const sent = () => sockets().reduce((sum, each) => sum + ((each as { bytesWritten?: number }).bytesWritten ?? 0), 0)
    for (const endsMs = performance.now() + limitMs; this.size(door) > 0 && performance.now() < endsMs;) {
      const before = sent()
      await this.whenIdle({ limitMs: quietMs, doors: [door] })
      if (sent() === before && sockets().every(each => each.writableLength === 0)) return
    }
  }

  /** Returns a test of whether any connection that is open now is still open. */
  watchCurrent(doors: readonly Door[] = allDoors): () => boolean {
    const groups = doors.flatMap(door => [...this.#doors[door].groups])
    const current = groups.flatMap(group => Array.from(group, ([socket]) => ({ group, socket })))
    return () => current.some(({ group, socket }) => group.has(socket))
  }

  /** Resolves when no connection of these doors has been open for `quietMs`, or after `limitMs`. */
  async whenIdle({ limitMs, quietMs = 0, doors = allDoors }: { limitMs: number; quietMs?: number; doors?: readonly Door[] }) {
    let lastMs = performance.now()
    const endsMs = lastMs + limitMs
    for (let nowMs = lastMs; nowMs < endsMs; nowMs = performance.now()) {
      if (doors.some(door => this.size(door) > 0)) lastMs = nowMs
      else if (nowMs - lastMs >= quietMs) return
      await new Promise(resolve => setTimeout(resolve, pollMs))
    }
  }
}
