/** Wraps a multiplexed stream in a Node `Duplex`, because a TLS server accepts no other kind of stream. */
import { Duplex } from 'node:stream'
import type { MuxStream } from './stream.ts'

export function asDuplex(stream: MuxStream): Duplex {
  const duplex = new Duplex({
    read: () => void stream.resume(),
    write(chunk: Buffer, _encoding, done) {
      if (stream.write(chunk)) done()
      else stream.once('drain', done)
    },
    final: done => void stream.end(done),
    destroy(error, done) {
      stream.destroy()
      done(error)
    },
  })
  // The bytes may be in the shared read buffer.
  stream.on('data', (chunk: Buffer) => duplex.push(Buffer.from(chunk)) || stream.pause())
  stream.on('end', () => duplex.push(null))
  stream.on('close', () => (stream.readableEnded && duplex.writableEnded) || duplex.destroy())
  return duplex
}
