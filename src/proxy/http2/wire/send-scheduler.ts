/**
 * Shares the send window of a connection between its streams. Streams with unsent data take turns, one frame each, while the window and
 * the connection have room.
 */
import type { FrameWriter } from './frame-writer.ts'
import { initialWindow } from './frames.ts'
import type { Http2Stream } from './stream.ts'

export class SendScheduler {
  /** Bytes that may be sent on all streams together. */
  window = initialWindow
  /** Bytes of all streams that wait for a window. */
  unsent = 0
  private readonly writer: FrameWriter
  /** Streams with unsent data and room in their own window, in the order of their turns. */
  private readonly waiting = new Set<Http2Stream>()
  private isRunning = false
  private isClosed = false

  constructor(writer: FrameWriter) {
    this.writer = writer
  }

  /** Bytes that may be sent now. */
  get room(): number {
    return this.writer.congested ? 0 : this.window
  }

  add(stream: Http2Stream): void {
    this.waiting.add(stream)
    if (this.room > 0) this.run()
  }

  delete(stream: Http2Stream): void {
    this.waiting.delete(stream)
  }

  run(): void {
    if (this.isRunning) return
    this.isRunning = true
    while (this.waiting.size > 0 && this.room > 0 && !this.isClosed) {
      for (const stream of this.waiting) {
        this.waiting.delete(stream)
        if (stream.sendNextFrame()) this.waiting.add(stream)
        break
      }
    }
    this.isRunning = false
  }

  /** Runs `change` without sending anything. The caller must call `run` afterwards. */
  pauseDuring(change: () => void): void {
    this.isRunning = true
    change()
    this.isRunning = false
  }

  close(): void {
    this.isClosed = true
    this.waiting.clear()
  }
}
