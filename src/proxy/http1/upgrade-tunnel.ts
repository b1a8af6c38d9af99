/** Forwards bytes in both directions after a 101 response, with backpressure and half-close. Neither stream is reused. */
import { resetOnCrash } from '../../lib/node-internals/abortive-close.ts'
import type { ByteStream } from '../io/byte-stream.ts'
import { cutConnection } from '../io/retire.ts'
import type { UpstreamStream } from './request-handler.ts'
import type { StreamListeners, UpstreamOwner } from './stream-listeners.ts'
import { sliceForWrite } from './writer.ts'

export class UpgradeTunnel implements UpstreamOwner {
  clientBytes = 0
  upstreamBytes = 0
  private readonly client: ByteStream
  private readonly upstream: UpstreamStream
  private readonly bytesMoved: () => void
  private readonly closed: (reason: string) => void
  private open = true
  private clientEnded = false
  /** The client has ended its half, and everything it sent was written. */
  private clientDone = false
  private upstreamEnded = false

  /**
   * `bytesMoved` is called for all data. `closed` is called once, when the tunnel and its upstream are closed; with 'ok' if both sides
   * ended.
   */
  constructor(
    client: ByteStream,
    upstream: UpstreamStream,
    listeners: StreamListeners,
    bytesMoved: () => void,
    closed: (reason: string) => void,
  ) {
    this.client = client
    this.upstream = upstream
    this.bytesMoved = bytesMoved
    this.closed = closed
    listeners.owner = this
    upstream.isUpgraded = true
    resetOnCrash(client)
    resetOnCrash(upstream.stream)
  }

  /** Both sides have ended their halves. Bytes of the client may still wait to be written. */
  get isEnding(): boolean {
    return this.clientEnded && this.upstreamEnded
  }

  clientData(chunk: Buffer): void {
    this.clientBytes += chunk.length
    this.bytesMoved()
    if (!this.upstream.stream.write(sliceForWrite(this.upstream.stream, chunk, 0, chunk.length))) this.client.pause()
  }

  clientEnd(): void {
    this.clientEnded = true
    this.upstream.stream.end(() => {
      this.clientDone = true
      if (this.upstreamEnded) this.close('ok')
    })
  }

  clientDrain(): void {
    this.upstream.stream.resume()
  }

  upstreamData(chunk: Buffer): void {
    this.upstreamBytes += chunk.length
    this.bytesMoved()
    if (!this.client.write(sliceForWrite(this.client, chunk, 0, chunk.length))) this.upstream.stream.pause()
  }

  upstreamEnd(): void {
    this.upstreamEnded = true
    this.client.end()
    if (this.clientDone) this.close('ok')
  }

  upstreamDrain(): void {
    this.client.resume()
  }

  upstreamClosed(): void {
    // After an ordinary end, pending data is still written to the client.
    this.close(this.upstreamEnded ? 'ok' : 'upstream-reset')
  }

  /** Closes the upstream. Unless the reason is 'ok', also closes the client, and resets each side that has not been sent everything. */
  close(reason: string): void {
    if (!this.open) return
    this.open = this.upstream.isUpgraded = false
    if (reason !== 'ok') for (const side of [this.upstream.stream, this.client]) cutConnection(side, true)
    this.upstream.destroy()
    this.closed(reason)
  }
}
