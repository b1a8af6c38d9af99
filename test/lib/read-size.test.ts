// How much a crowd of sockets reads before their readers can pause them.
import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import type { Socket } from 'node:net'
import t, { type Test } from 'tap'
import { toRawSocket } from '../../src/lib/node-internals/raw-socket.ts'
import { gateReads, heldBytesOf } from '../../src/lib/node-internals/read-gate.ts'
import { readSizeLimits, readSizeOf, smallReadBytes } from '../../src/lib/node-internals/read-size.ts'
import { useSharedBuffer } from '../../src/lib/node-internals/socket-reads.ts'
import { FairScheduler } from '../../src/lib/time/fair-scheduler.ts'
import { setLimits } from '../support/limits.ts'
import { tcpPair } from '../support/network/socket-pair.ts'
import { eventually } from '../support/until.ts'

const body = randomBytes(1 << 20)
const sum = (all: number[]) => all.reduce((a, b) => a + b, 0)

for (const kind of ['raw', 'Node', 'gated raw', 'gated Node']) {
  // The clock stands still, so no read is sliced for its cost.
  const scheduler = new FairScheduler(() => 0)

  async function open(t: Test) {
    const { near, far } = await tcpPair(t)
    for (const each of [near, far]) each.on('error', () => {})
    useSharedBuffer(far)
    if (kind.includes('gated')) gateReads(far, scheduler)
    return { sender: near, far, reader: (kind.includes('raw') ? toRawSocket(far) : far) as Socket }
  }

  /** Returns the lengths of the reads in which the body arrives. */
  async function transfer(t: Test, { sender, reader }: Awaited<ReturnType<typeof open>>): Promise<number[]> {
    const pieces: Buffer[] = []
    reader.on('data', (bytes: Buffer) => pieces.push(Buffer.from(bytes)))
    sender.end(body)
    await new Promise(resolve => reader.on('end', resolve))
    t.ok(Buffer.concat(pieces).equals(body), 'no byte changes')
    return pieces.map(each => each.length)
  }

  t.test(`${kind}: sockets that are paused by their first read leave the rest in the kernel`, async t => {
    const all = await Promise.all(Array.from({ length: 100 }, () => open(t)))
    for (const { sender, reader } of all) {
      reader.on('data', () => reader.pause())
      sender.write(body.subarray(0, 200_000))
    }
    await eventually(() => all.every(({ reader }) => reader.isPaused()))
    t.equal(sum(all.map(({ far }) => far.bytesRead)), all.length * smallReadBytes, 'each has read once, and little')
    t.equal(sum(all.map(({ far }) => heldBytesOf(far))), 0, 'no gate holds more')
  })

  t.test(`${kind}: a transfer gets large reads although other sockets have all places`, async t => {
    setLimits(t, readSizeLimits, { bulkSockets: 0 })
    const pair = await open(t)
    const lengths = await transfer(t, pair)
    t.ok(lengths.length < body.length / smallReadBytes / 3, `${lengths.length} reads`)
    t.equal(pair.far.bytesRead, body.length, 'all are counted')
  })

  t.test(`${kind}: a limited socket has only small reads`, async t => {
    const pair = await open(t)
    readSizeOf(pair.reader)!.isLimited = true
    t.equal(Math.max(...(await transfer(t, pair))), smallReadBytes)
  })

  t.test(`${kind}: a socket that closes during a transfer gives up its place`, async t => {
    setLimits(t, readSizeLimits, { bulkSockets: 1 })
    for (const round of [1, 2]) {
      const { sender, far, reader } = await open(t)
      const size = readSizeOf(reader)!
      let wasBulk = false
      reader.on('data', () => (wasBulk = size.isBulk) && reader.destroy()).on('end', () => reader.destroy())
      sender.end(body)
      await once(far, 'close')
      t.ok(wasBulk, `socket ${round} had the only place`)
    }
  })

  t.test(`${kind}: a reset behind a full read is reported`, async t => {
    setLimits(t, readSizeLimits, { bulkSockets: 0 })
    const { sender, reader } = await open(t)
    const failed = new Promise<NodeJS.ErrnoException>(resolve => reader.on('error', resolve))
    reader.on('data', () => sender.destroyed || sender.resetAndDestroy())
    sender.write(body.subarray(0, smallReadBytes))
    t.equal((await failed).code, 'ECONNRESET')
  })
}
