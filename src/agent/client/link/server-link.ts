/** The interface through which the components of a client agent reach a server. */
import type { Duplex } from 'node:stream'

export interface ServerLink {
  /** False while no server answers. */
  readonly isUp: boolean
  /** When a server last answered, in ms of the monotonic clock; undefined if none ever has. */
  readonly lastHeardMs: number | undefined
  /** Called after each change of `isUp`. */
  onChange(listener: () => void): { close(): void }
  /**
   * Makes one of the calls of `nodeApi`. Fails with a MeshError: `unavailable` if no server answers, or with the code and text of the server's
   * refusal.
   */
  call(path: string, body: Uint8Array, options?: { signal?: AbortSignal; timeoutMs?: number }): Promise<Buffer>
  /** A new connection to the HTTP API of the server. It ends when the link does. */
  tunnel(): Duplex
}
