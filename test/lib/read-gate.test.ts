// The sockets of a share get a limited time in each turn of the event loop, and lose nothing. Listeners advance the share's clock.
import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import type { Socket } from 'node:net'
import { setImmediate as nextTurn } from 'node:timers/promises'
import { connect, TLSSocket } from 'node:tls'
import t, { type Test } from 'tap'
import { socketPair } from '../../src/lib/net/socket-pair.ts'
import { RawSocket, toRawSocket } from '../../src/lib/node-internals/raw-socket.ts'
import { gateReads, readGateLimits } from '../../src/lib/node-internals/read-gate.ts'
import { readDirectly, useSharedBuffer } from '../../src/lib/node-internals/socket-reads.ts'
import { resetSocket } from '../../src/lib/node-internals/socket-reset.ts'
import { streamBinding } from '../../src/lib/node-internals/stream-binding.ts'
import { FairScheduler, schedulerLimits } from '../../src/lib/time/fair-scheduler.ts'
import { seeded } from '../support/seeded.ts'
import { tcpPair, tlsPair } from '../support/network/socket-pair.ts'
import { issue } from '../support/partner-pki.ts'
import { eventually, within } from '../support/until.ts'

const options = { skip: !streamBinding && 'needs raw sockets' }
const body = randomBytes(1 << 20)
let nowMs = 0

async function open(t: Test, kind: string, share = new FairScheduler(() => nowMs)) {
  const { near, far } = await (kind.includes('TLS') ? tlsPair(t) : tcpPair(t))
  for (const each of [near, far]) each.on('error', () => {})
  if (kind !== 'unshared buffer') useSharedBuffer(far)
  gateReads(far, share)
  const reader = (kind === 'raw' ? toRawSocket(far) : far) as Socket
  const onData = (listener: (bytes: Buffer) => void) => (kind === 'direct TLS' ? readDirectly(far, listener) : reader.on('data', listener))
  return { near, far, reader, onData }
}

async function longestTurnMs(isDone: () => boolean): Promise<number> {
  let longest = 0
  while (!isDone()) {
    const before = nowMs
    await nextTurn()
    longest = Math.max(longest, nowMs - before)
  }
  return longest
}

for (const kind of ['raw', 'plain', 'unshared buffer', 'TLS', 'direct TLS']) {
  t.test(`${kind}: 100 connections take turns, and none starves`, options, async t => {
    const share = new FairScheduler(() => nowMs)
    const all = await Promise.all(Array.from({ length: 100 }, () => open(t, kind, share)))
    for (const { near, reader, onData } of all) {
      onData(() => {
        nowMs += schedulerLimits.turnMs / 4
        reader.write('x')
      })
      near.on('data', () => near.write('x')).write('x')
    }
    const longest = await longestTurnMs(() => all.every(({ near }) => near.bytesRead >= 10))
    t.ok(longest <= schedulerLimits.burstMs + 2 * schedulerLimits.turnMs, `${longest} ms`)
  })

  t.test(`${kind}: an expensive stream is sliced, and little of it is held`, options, async t => {
    const { near, far, onData } = await open(t, kind)
    let [received, mostHeld] = [0, 0]
    onData(({ length }) => {
      mostHeld = Math.max(mostHeld, far.bytesRead - received)
      if (received > 0) nowMs += length / 1024
      received += length
    })
    near.write(body)
    await longestTurnMs(() => received > 3 * readGateLimits.firstSliceBytes)
    const longest = await longestTurnMs(() => received === body.length)
    t.ok(longest > 0 && longest <= 3 * readGateLimits.sliceMs, `${longest} ms`)
    t.ok(mostHeld <= 128 * 1024, `${mostHeld} bytes`)
  })

  t.test(`${kind}: bytes and the end keep their order through pauses`, options, async t => {
    for (let seed = 1; seed <= 20; seed++) {
      const random = seeded(seed)
      const { near, reader, onData } = await open(t, kind)
      const sent = body.subarray(0, Math.floor(body.length ** random()))
      const pieces: Buffer[] = []
      onData(bytes => {
        if (reader.isPaused()) t.fail('data while paused')
        pieces.push(Buffer.from(bytes))
        nowMs += 4 * random() ** 3
        if (kind === 'direct TLS' || random() > 0.2) return
        reader.pause()
        ;(random() < 0.5 ? setImmediate : setTimeout)(() => reader.resume())
      })
      const received = new Promise<Buffer>(resolve => reader.on('end', () => resolve(Buffer.concat(pieces))))
      for (let at = 0; at < sent.length; await nextTurn()) near.write(sent.subarray(at, (at += Math.ceil(100_000 ** random()))))
      near.end()
      t.ok(sent.equals(await received), `seed ${seed}`)
    }
  })

  t.test(`${kind}: a closed socket gets none of its held bytes`, options, async t => {
    for (const close of [(socket: Socket) => socket.destroy(), resetSocket]) {
      const { near, far, onData } = await open(t, kind)
      let reads = 0
      onData(() => ++reads === 2 && close(far))
      near.resume().write(body)
      await eventually(() => near.closed)
      t.equal(reads, 2)
    }
  })
}

t.test('a raw socket that is released keeps its held bytes', options, async t => {
  const { near, reader } = await open(t, 'raw')
  const pieces: Buffer[] = []
  const released = new Promise<Socket>(resolve =>
    reader.on('data', bytes => {
      pieces.push(Buffer.from(bytes))
      if (reader instanceof RawSocket) resolve(reader.release())
    }),
  )
  near.end(body)
  for await (const bytes of await released) pieces.push(bytes as Buffer)
  t.ok(Buffer.concat(pieces).equals(body))
})

t.test('TLS over a stream in memory loses no read when its scheduler has no time', options, async t => {
  const { cert, key } = issue('server')
  const [clientEnd, serverEnd] = socketPair()
  const server = new TLSSocket(serverEnd, { isServer: true, cert, key })
  const client = connect({ socket: clientEnd, rejectUnauthorized: false })
  t.teardown(() => [client, server].forEach(each => each.on('error', () => {}).destroy()))
  await once(server, 'secure')
  const scheduler = new FairScheduler(() => nowMs)
  gateReads(server, scheduler)
  const received = once(server, 'data')
  client.write('request')
  scheduler.charge(nowMs - schedulerLimits.maxChargeMs)
  t.equal(String((await within('the bytes arrive', received))[0]), 'request', 'the read is delivered')
})
