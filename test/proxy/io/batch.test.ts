// The buffers of frames: their size follows what is written.
import t from 'tap'
import { Batch } from '../../../src/proxy/io/batch.ts'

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
