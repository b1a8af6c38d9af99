/**
 * Forwards bytes between two streams in both directions, with backpressure. The end of one direction half-closes the other side. An error
 * or early close closes both sides, with a TCP reset where possible, so that a truncated transfer does not look complete. Both sides are
 * also reset if this process dies.
 */
import { Socket } from 'node:net'
import { TLSSocket } from 'node:tls'
import { endedByReset, resetOnCrash } from '../../lib/node-internals/abortive-close.ts'
import { RawSocket } from '../../lib/node-internals/raw-socket.ts'
import type { ByteStream } from '../io/byte-stream.ts'
import type { SharedBufferReader } from '../../lib/node-internals/read-buffer.ts'
import { resetStream } from '../io/reset-stream.ts'
import { WriteCoalescer } from '../io/write-coalescer.ts'
import { readAfterFailedWrite } from '../io/write-failure.ts'
import { MuxStream } from '../mux/stream.ts'
import { TunnelBuffers } from './tunnel-buffers.ts'

/**
 * Timing of the reset in a tunnel with `lingers`. A reset discards what the kernel has not sent yet, so it is delayed until nothing was
 * written for `quietMs`, but at most for `limitMs` after a side broke.
 */
const linger = { quietMs: 250, limitMs: 5000 } as const
/** A piece of this size from a multiplexed stream is most likely part of a transfer, whose next frame follows in the same turn. */
const transferPieceBytes = 12 * 1024
const noBytes = Buffer.alloc(0)

export interface Tunnel {
  readonly closed: boolean
  /** Closes both sides at once. */
  destroy(): void
  /** Closes the tunnel once it has been idle for `quietMs`, at the latest after `limitMs`. */
  drain(quietMs: number, limitMs: number): void
}

/** Limits bandwidth. Called with the number of bytes read from one side; returns for how many milliseconds that side must be paused. */
export type Pace = (bytes: number, isFromLeft: boolean, nowMs: number) => number

/** Examines the bytes from the left side before they are forwarded, until it has decided. A refusal resets both sides. */
export type Screen = (bytes: Buffer) => 'pass' | 'refuse' | 'undecided'

export interface TunnelOptions {
  /** The tunnel is closed after this time without a byte in either direction. */
  idleMs: number
  /** When a side breaks, its last bytes, such as an error message, are passed on before the other side is reset. */
  lingers?: boolean
  pace?: Pace
  screen?: Screen | undefined
  onClose?: () => void
}

export function openTunnel(left: ByteStream, right: ByteStream, options: TunnelOptions): Tunnel {
  /** After one side has broken, the side that is still open. */
  let survivor: ByteStream | undefined
  let lastMs = performance.now()
  let drainEndsMs = Infinity
  let limitMs = options.idleMs
  let timer: NodeJS.Timeout | undefined

  const close = (broken: ByteStream | undefined) => {
    if (tunnel.closed) return
    tunnel.closed = true
    clearTimeout(timer)
    for (const side of [left, right]) if (side !== broken) resetStream(side)
    broken?.destroy()
    options.onClose?.()
  }
  const watch = () => {
    const now = performance.now()
    if (survivor !== undefined && survivor.writableLength > 0) lastMs = now
    const waitMs = Math.min(lastMs + limitMs, drainEndsMs) - now
    if (waitMs <= 0) return close(undefined)
    timer = setTimeout(watch, Math.min(waitMs, 2 ** 31 - 1))
    timer.unref()
  }
  const drain = (quietMs: number, withinMs: number) => {
    if (tunnel.closed) return
    limitMs = Math.min(limitMs, quietMs)
    drainEndsMs = Math.min(drainEndsMs, performance.now() + withinMs)
    clearTimeout(timer)
    watch()
  }
  // V8 allocates an object literal's getter in the old generation, so one would retain both sides until a full garbage collection.
  const tunnel = { closed: false, destroy: () => close(undefined), drain }
  const buffers = TunnelBuffers.of(left, right)
  for (const side of [left, right]) {
    const other = side === left ? right : left
    const reader: ByteStream & SharedBufferReader = side
    reader.acceptsSharedBuffer = true
    resetOnCrash(side)
    const writer = new WriteCoalescer(other)
    let screen = side === left ? options.screen : undefined
    let pacing: NodeJS.Timeout | undefined
    const paced = () => {
      pacing = undefined
      if (!other.writableNeedDrain) side.resume()
    }
    side.on('data', (bytes: Buffer) => {
      if (side === survivor) return
      const verdict = screen?.(bytes)
      if (verdict === 'refuse') return close(undefined)
      if (verdict === 'pass') screen = undefined
      lastMs = performance.now()
      // Only TLS sockets and the streams that they carry deliver several pieces in one turn of the event loop.
      const mayWait = side instanceof MuxStream ? side.expectsMore || bytes.length >= transferPieceBytes : side instanceof TLSSocket
      if (!writer.write(bytes, mayWait)) {
        side.pause()
        buffers?.account.queued(bytes.length)
      }
      const waitMs = options.pace?.(bytes.length, side === left, lastMs) ?? 0
      if (waitMs < 1) return
      side.pause()
      clearTimeout(pacing)
      pacing = setTimeout(paced, waitMs).unref()
    })
    other.on('drain', () => pacing ?? side.resume())
    const stop = (lingers: boolean) => {
      if (!lingers || other.destroyed || side === survivor) return close(side)
      survivor = other
      // Keep reading the surviving side and discard its bytes: its app may start to read only after it has written everything.
      other.resume()
      drain(linger.quietMs, linger.limitMs)
    }
    const broke = () => stop(options.lingers === true)
    if (options.lingers === true && (side instanceof Socket || side instanceof RawSocket)) {
      forwardEnd(side, other, () => {
        // The last bytes of this side may still have to be read, so restart the idle time.
        lastMs = performance.now()
        broke()
      })
    } else side.on('end', () => (endedByReset(side) ? stop(true) : other.end()))
    // A paused socket without unread bytes still emits its end, possibly while the other side was being dialed.
    if (side.readableEnded) other.end()
    ;(side as ByteStream).on('error', broke)
    side.on('close', () => {
      // After an ordinary end, the other side closes by itself once its last bytes are written.
      if (other.destroyed || !side.readableEnded) broke()
      else if (side.wasReset === true) {
        other.once('data', broke)
        other.resume()
      }
    })
    side.resume()
  }
  if (left.destroyed || right.destroyed) close(undefined)
  else if (limitMs < Infinity) watch()
  return tunnel
}

/**
 * Half-closes `other` when `side` ends, unless the end was a reset. libuv reports a reset that arrives together with data as an ordinary
 * end; an empty write shows the difference. `writeFailed` is called when `side` accepts no more bytes. `side` is still read after that.
 */
function forwardEnd(side: Socket | RawSocket, other: ByteStream, writeFailed: () => void): void {
  let wasReset = false
  let isProbing = false
  readAfterFailedWrite(side, ({ code }) => {
    wasReset = code !== 'EPIPE'
    // The side has closed normally, which is no fault as long as nothing more is sent to it.
    if (isProbing && !wasReset) other.once('data', writeFailed)
    else writeFailed()
  })
  const end = () => {
    isProbing = false
    if (!wasReset) other.end()
  }
  side.on('end', () => {
    if (side.writable && side.writableLength === 0) {
      isProbing = true
      side.write(noBytes, end)
      // A raw socket reports a failure at once, and has no callback.
      if (side instanceof RawSocket) end()
    } else if (endedByReset(side)) writeFailed()
    else end()
  })
}
