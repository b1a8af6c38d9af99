// The buffers of frames: their size follows what is written.
import t from 'tap'
import { Batch } from '../../../src/proxy/io/batch.ts'

t.test('short responses to many connections take little memory, and a batch that grows keeps its bytes', async t => {
  const batches = Array.from({ length: 1000 }, () => new Batch())
  for (const [i, batch] of batches.entries()) {
    batch.reserve(200)
    batch.length = batch.bytes.write(`response ${i}`)
  }
  t.ok(batches.reduce((sum, { bytes }) => sum + bytes.length, 0) < 8 * 1024 * 1024)
  const batch = batches[7]!
  t.ok(batch.reserve(200_000))
  new Batch().bytes.fill(0)
  t.equal(batch.bytes.toString('latin1', 0, batch.length), 'response 7')
  t.notOk(batch.reserve(1_000_000))
})
