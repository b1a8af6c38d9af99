// Stands for the connection of an agent to a server: calls reach the server's functions directly, until it is cut.
import type { Duplex } from 'node:stream'
import type { ServerLink } from '../../../src/agent/client/link/server-link.ts'
import type { NodeCall } from '../../../src/agent/mesh/members/joined-node.ts'
import { MeshError } from '../../../src/lib/errors.ts'

export class TestLink implements ServerLink {
  readonly #listeners = new Set<() => void>()
  readonly #from = { id: '0b5c3f6a-7c1e-4f4d-9b57-2f6a1f0f6d11', name: 'web-1', address: '127.0.0.1' }
  #connection: AbortController | undefined = new AbortController()
  /** The calls that were made, as JSON. */
  readonly made: unknown[] = []
  readonly #open: () => Duplex
  readonly #tunnels = new Set<Duplex>()
  calls: Record<string, NodeCall>
  lastHeardMs: number | undefined = performance.now()

  /** `open` connects to the HTTP API of the server. */
  constructor(calls: Record<string, NodeCall>, open: () => Duplex = () => noTunnel()) {
    this.calls = calls
    this.#open = open
  }

  get isUp(): boolean {
    return this.#connection !== undefined
  }

  onChange(listener: () => void): { close(): void } {
    this.#listeners.add(listener)
    return { close: () => void this.#listeners.delete(listener) }
  }

  /** Ends the connection, like the loss of all servers. */
  cut(): void {
    const connection = this.#connection
    this.#connection = undefined
    this.lastHeardMs = performance.now()
    connection?.abort()
    for (const tunnel of this.#tunnels) tunnel.destroy()
    for (const listener of this.#listeners) listener()
  }

  /** Connects to a server, which may be another one. */
  connect(calls = this.calls): void {
    this.calls = calls
    this.#connection = new AbortController()
    for (const listener of this.#listeners) listener()
  }

  tunnel(): Duplex {
    if (!this.isUp) throw new MeshError('unavailable', 'no server answers')
    const tunnel = this.#open()
    this.#tunnels.add(tunnel)
    tunnel.once('close', () => this.#tunnels.delete(tunnel))
    return tunnel
  }

  async call(path: string, body: Uint8Array, options: { signal?: AbortSignal; timeoutMs?: number } = {}): Promise<Buffer> {
    const connection = this.#connection
    if (!connection) throw new MeshError('unavailable', 'no server answers')
    this.made.push(JSON.parse(Buffer.from(body).toString()))
    const call = new AbortController()
    const given = [connection.signal, AbortSignal.timeout(options.timeoutMs ?? 30_000), ...(options.signal ? [options.signal] : [])]
    const lost = new Promise<never>((_, reject) => {
      AbortSignal.any(given).addEventListener('abort', () => reject(new MeshError('unavailable', 'the connection ended')), { once: true })
    })
    try {
      return Buffer.from(await Promise.race([this.calls[path]!(Buffer.from(body), this.#from, call.signal), lost]))
    } finally {
      // A server sees the end of each call.
      call.abort()
    }
  }
}

function noTunnel(): never {
  throw new MeshError('unavailable', 'this link has no tunnels')
}
