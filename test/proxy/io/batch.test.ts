// The buffers of frames: their size follows what is written.
import { once } from 'node:events'
import { Duplex } from 'node:stream'
import t from 'tap'
import { Batch } from '../../../src/proxy/io/batch.ts'
import { scarceLimits } from '../../../src/proxy/io/frame-batcher.ts'
import { FrameWriter } from '../../../src/proxy/mux/frame-writer.ts'
import { defaultMuxLimits } from '../../../src/proxy/mux/limits.ts'

t.test('short responses to many connections take little memory, and a batch that grows keeps its bytes', async t => {
  const batches = Array.from({ length: 1000 }, () => Batch.take())
  for (const [i, batch] of batches.entries()) {
    batch.length = batch.bytes.write(`response ${i}`)
  }
  t.ok(batches.reduce((sum, { bytes }) => sum + bytes.length, 0) < 8 * 1024 * 1024)
  const batch = batches[7]!.enlarged()
  t.ok(batch.room > 200_000)
  Batch.take().bytes.fill(0)
  t.equal(batch.content.toString(), 'response 7')
  t.equal(batch.enlarged(), batch)
})

t.test('stalled connections take less once the process has much unsent, until they close', async t => {
  const piece = Buffer.alloc(16 * 1024)
  const fill = () => {
    const socket = new Duplex({ read() {}, write() {} })
    const writer = new FrameWriter(socket, defaultMuxLimits, () => {})
    while (!writer.congested) writer.data(0, 1, piece, 0, piece.length)
    return { socket, pending: writer.pending }
  }
  const all = Array.from({ length: 50 }, fill)
  t.ok(all[0]!.pending > defaultMuxLimits.maxUnsentBytes, 'the first has the usual limit')
  t.ok(all.at(-1)!.pending <= scarceLimits.maxUnsentBytes + piece.length, 'the last has the small one')
  await Promise.all(all.map(({ socket }) => once(socket.destroy(), 'close')))
  t.ok(fill().pending > defaultMuxLimits.maxUnsentBytes, 'the usual limit returns')
})
