/**
 * The receive window of a connection, which all its streams share. It is reopened as data arrives, not as data is consumed: each stream has
 * a window of its own, so a slow one does not stop the others. It stays closed only while the connection buffers more than `heldBytes`, or
 * anything while its account in the buffer budget is full. On a link with a long round trip, the window grows to the number of
 * bytes that the connection may still buffer, so that only the stream windows limit the rate.
 */
import type { BufferAccount } from '../../io/buffer-budget.ts'
import { windowLimits } from '../../link/stream-window.ts'
import type { WindowTuner } from '../../link/window-tuner.ts'
import type { WireLimits } from './limits.ts'

export class ReceiveWindow {
  /** Bytes that the other side may still send. */
  window: number
  /** Received bytes that the owners of the streams have not consumed yet. */
  held = 0
  private readonly limits: WireLimits
  private readonly tuner: WindowTuner
  private readonly account: BufferAccount | undefined

  constructor(limits: WireLimits, tuner: WindowTuner, account?: BufferAccount) {
    this.account = account
    this.limits = limits
    this.window = limits.connectionWindowBytes
    this.tuner = tuner
  }

  /** Counts received bytes. False if they exceed the window. */
  received(length: number): boolean {
    this.window -= length
    if (this.window < 0) return false
    if (this.held > 0) this.account?.queued(length)
    this.held += length
    this.reopen()
    return true
  }

  consumed(length: number): void {
    this.held -= length
    this.reopen()
  }

  /** Sends an update if it would be for at least `minBytes`. The default grows with the window, so that a fast download causes few packets. */
  reopen(minBytes?: number): void {
    const { connectionWindowBytes, heldBytes } = this.limits
    const room = heldBytes + this.tuner.grownBytes - this.held
    const size = Math.max(connectionWindowBytes, this.tuner.isLongLink ? room : 0)
    const used = size - this.window
    minBytes ??= Math.max(connectionWindowBytes / 2, size * windowLimits.updateFraction)
    if (used < minBytes || room < 0 || (this.held > 0 && this.account?.isFull === true)) return
    this.window += used
    this.tuner.announce(0, used)
  }
}
