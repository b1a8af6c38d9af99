/**
 * Writes to a stream, one buffer at a time, and to a TCP or TLS socket without the cost of Node's streams. A second write in flight on a TLS handle aborts
 * the process. Therefore any other write or `end` on the socket waits for the direct write, and ends direct writing.
 */
import type { Duplex } from 'node:stream'
import { streamHandleOf, systemError, type StreamHandle } from './handles.ts'
import { streamBinding, type WriteRequest } from './stream-binding.ts'

export class DirectWriter {
  private readonly socket: Duplex
  private readonly written: () => void
  private handle: StreamHandle | undefined
  /**
   * Two write requests that alternate, because Node releases a request only after its callback, which may start further writes. A write
   * that completes at once has no callback, and must not take a turn.
   */
  private readonly requests: WriteRequest[] = []
  private turn = 0
  private isWriting = false
  private waiting: (() => void) | undefined

  /** `written` is called when the next write may begin, and never after an error: the system may then still read the bytes. */
  constructor(socket: Duplex, written: () => void) {
    this.socket = socket
    this.written = written
  }

  write(bytes: Buffer): void {
    const { socket, handle } = this
    if (handle === undefined || socket.destroyed) return void socket.write(bytes, this.streamWritten)
    this.isWriting = true
    const status = handle.writeBuffer(this.requests[this.turn]!, bytes)
    if (status < 0 || streamBinding!.streamBaseState[streamBinding!.kLastWriteWasAsync] === 0) process.nextTick(this.handleWritten, status)
    else this.turn ^= 1
  }

  private readonly streamWritten = (error?: Error | null): void => {
    if (error) return
    if (this.requests.length === 0) this.takeHandle()
    this.written()
  }

  private readonly handleWritten = (status: number): void => {
    const { socket, waiting } = this
    this.isWriting = false
    this.waiting = undefined
    if (status < 0) socket.destroy(systemError('write', status))
    waiting?.()
    if (status === 0) this.written()
  }

  private takeHandle(): void {
    const { socket } = this
    const handle = streamHandleOf(socket)
    if (!streamBinding || !handle || (handle._parent ?? handle).constructor.name !== 'TCP' || !socket.writable || socket.writableLength > 0)
      return
    this.handle = handle
    while (this.requests.length < 2) this.requests.push(Object.assign(new streamBinding.WriteWrap(), { oncomplete: this.handleWritten }))
    // A stream has only one of these calls outstanding, so one `waiting` slot is enough.
    for (const name of ['_write', '_writev', '_final'] as const) {
      const usual = socket[name]!.bind(socket) as (...args: unknown[]) => void
      socket[name] = (...args: unknown[]) => {
        this.handle = undefined
        if (this.isWriting) this.waiting = () => usual(...args)
        else usual(...args)
      }
    }
  }
}
