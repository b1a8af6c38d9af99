/** Reads the ClientHello of a connection, with limits on time and bytes, and leaves the connection paused. */
import type { EventEmitter } from 'node:events'
import type { ByteStream } from '../io/byte-stream.ts'
import type { RefusalReason } from '../telemetry/metrics.ts'
import { maxHelloBytes, peekServerName } from '../identity/sni-peek.ts'

export interface HelloOutcomes {
  found(hello: Buffer, sni: string): void
  refuse(reason: RefusalReason, received?: Buffer): void
}

export function readHello(client: ByteStream & EventEmitter, timeoutMs: number, outcomes: HelloOutcomes): void {
  let room = Buffer.allocUnsafe(2048)
  let length = 0
  const timer = setTimeout(() => outcomes.refuse('timeout'), timeoutMs)
  const stop = () => {
    clearTimeout(timer)
    client.off('data', onData)
    client.off('end', onEnd)
    client.off('close', stop)
  }
  const onData = (chunk: Buffer) => {
    const taken = Math.min(chunk.length, maxHelloBytes + 1 - length)
    if (length + chunk.length > room.length) {
      const larger = Buffer.allocUnsafe(Math.min(maxHelloBytes + 1, Math.max(room.length * 2, length + taken)))
      room.copy(larger, 0, 0, length)
      room = larger
    }
    chunk.copy(room, length, 0, taken)
    length += taken
    const peek = taken < chunk.length ? ({ state: 'refused', reason: 'too-long' } as const) : peekServerName(room.subarray(0, length))
    if (peek.state === 'more') return
    stop()
    client.pause()
    if (peek.state === 'refused') return outcomes.refuse(peek.reason, room.subarray(0, length))
    outcomes.found(room.subarray(0, length), peek.sni)
  }
  const onEnd = () => {
    stop()
    // A connection that sends nothing is a health check.
    if (length === 0) client.destroy()
    else outcomes.refuse('malformed')
  }
  client.on('data', onData)
  client.on('end', onEnd)
  client.once('close', stop)
}
