/**
 * A bidirectional byte stream: the common part of Node's sockets and the streams of proxy/mux. It flows from the first `data` listener
 * on, until it is paused.
 */
import type { BufferAccount } from './buffer-budget.ts'

export interface ByteStream {
  /** The buffer account of the session that carries the stream. */
  readonly account?: BufferAccount | undefined
  readonly destroyed: boolean
  /** `write` copies its bytes before it returns, so they may be in the shared read buffer (read-buffer.ts). */
  readonly copies?: boolean
  /** The stream joins the writes of one turn of the event loop by itself. */
  readonly coalesces?: boolean
  /** The other side has reset the stream, possibly after ending it. A socket reports that as an error of the next write instead. */
  readonly wasReset?: boolean
  /** The stream was closed, and the server has confirmed that it did not process the current request. */
  readonly wasRefused?: boolean
  /** The other side has closed both directions. Only a connection in memory can tell this from a half-close. */
  readonly isPeerClosed?: boolean
  /** `close` was emitted. */
  readonly closed: boolean
  readonly writable: boolean
  /** `end` was emitted. */
  readonly readableEnded: boolean
  /** Received bytes that were not emitted yet. */
  readonly readableLength: number
  /** Written bytes that were not sent yet. */
  readonly writableLength: number
  /** `write` has returned false, and `drain` was not emitted since. */
  readonly writableNeedDrain: boolean
  isPaused(): boolean
  pause(): unknown
  resume(): unknown
  /** Writes latin1 text. If it returns false, the caller must wait for `drain`. */
  write(data: string, encoding: 'latin1'): boolean
  /** Writes bytes. `written` is called once their buffer may be reused. Streams with `copies` do not call it. */
  write(data: Buffer, written?: (error?: Error | null) => void): boolean
  /** Half-closes the stream. `done` is called once everything was sent. */
  end(done?: () => void): unknown
  cork(): void
  uncork(): void
  /** Aborts the stream. The other side can tell this from an ordinary end. */
  destroy(): unknown
  on(event: 'data', listener: (chunk: Buffer) => void): unknown
  on(event: 'end' | 'drain' | 'close', listener: () => void): unknown
  on(event: 'error', listener: (error: Error) => void): unknown
  once(event: 'close' | 'data', listener: () => void): unknown
}
