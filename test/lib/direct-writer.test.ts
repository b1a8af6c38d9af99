// Direct writes to TCP and TLS sockets. A mistake here aborts the process.
import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import type { Socket } from 'node:net'
import { buffer } from 'node:stream/consumers'
import t from 'tap'
import { DirectWriter } from '../../src/lib/node-internals/direct-writer.ts'
import { readDirectly, useSharedBuffer } from '../../src/lib/node-internals/socket-reads.ts'
import { resetSocket } from '../../src/lib/node-internals/socket-reset.ts'
import { tcpPair, tlsPair } from '../support/network/socket-pair.ts'
import { until } from '../support/until.ts'

/** More than the system takes at once. */
const large = randomBytes(32 << 20)
const first = Buffer.from('first')

/** Each write begins in the callback of the one before. */
function writeAll(socket: Socket, pieces: Buffer[]) {
  const progress = { written: 0 }
  const writer = new DirectWriter(socket, () => ++progress.written < pieces.length && writer.write(pieces[progress.written]!))
  writer.write(pieces[0]!)
  return progress
}

for (const [kind, pair] of Object.entries({ TCP: tcpPair, TLS: tlsPair })) {
  t.test(`${kind}: keeps the order, and waits for a stalled reader`, async t => {
    const { near, far } = await pair(t)
    const pieces = [first, large, ...Array.from({ length: 2000 }, (_, i) => large.subarray(i, 20 * i + 1))]
    const progress = writeAll(near, pieces)
    await until('the reader has stalled', async () => far.readableLength > first.length)
    t.equal(progress.written, 1)
    t.equal(near.writableLength, process.env['ISTHMUS_RAW_SOCKETS'] === 'off' ? large.length : 0)
    const received = buffer(far)
    await until('all is written', async () => progress.written === pieces.length)
    near.end()
    t.ok(Buffer.concat(pieces).equals(await received))
  })

  for (const others of [[], ['a'], ['a', 'b']]) {
    t.test(`${kind}: ${others.length} other writes and an end wait for the direct write`, async t => {
      const { near, far } = await pair(t)
      const progress = writeAll(near, [first, large])
      await until('it is in flight', async () => progress.written === 1)
      near.cork()
      for (const each of others) near.write(each)
      near.end()
      t.ok(Buffer.concat([first, large, Buffer.from(others.join(''))]).equals(await buffer(far)))
    })
  }

  for (const side of ['near', 'far'] as const) {
    t.test(`${kind}: writes stop after a reset at the ${side} end`, async t => {
      const sockets = await pair(t)
      for (const each of Object.values(sockets)) each.on('error', () => {})
      const progress = writeAll(sockets.near, [first, large, first])
      await until('it is in flight', async () => progress.written === 1)
      resetSocket(sockets[side])
      await until('it is closed', async () => sockets.near.closed)
      t.not(progress.written, 3)
    })
  }
}

t.test('a destroyed socket delivers no further record of the same read', async t => {
  const { near, far } = await tlsPair(t)
  far.on('error', () => {})
  let records = 0
  readDirectly(useSharedBuffer(near), () => void (++records === 2 && near.destroy()))
  far.write(large)
  await once(near, 'close')
  t.equal(records, 2)
})
