/** Receive windows follow the bandwidth-delay product: they fill a long link, keep its queue short, and stay within the memory budget. */
import t from 'tap'
import { StreamWindow, windowBudget, windowLimits } from '../../../src/proxy/link/stream-window.ts'
import type { WindowTuner } from '../../../src/proxy/link/window-tuner.ts'
import { initialWindow } from '../../../src/proxy/mux/frames.ts'
import { setLimits } from '../../support/limits.ts'
import { ack, encode, hand, syn, window } from '../mux/wire.ts'
import { simulatedLink, type Download, type Shape } from './simulated-link.ts'

t.setTimeout(300_000)

/** The share of the link that a download uses in the next 3 s, and the queue meanwhile. */
async function measure(run: (ms: number) => Promise<number>, download: Download, { mbits }: Shape) {
  const before = download.read
  const queuedMs = await run(3000)
  return { share: (download.read - before) / (3000 * mbits * 125), queuedMs }
}

for (const protocol of ['mux', 'http2'] as const) {
  for (const shape of [
    { rttMs: 80, mbits: 20 },
    { rttMs: 80, mbits: 100 },
    { rttMs: 250, mbits: 100 },
  ]) {
    t.test(`${protocol}: one stream fills ${shape.mbits} Mbit/s at ${shape.rttMs} ms with a queue of under half a round trip`, async t => {
      const link = await simulatedLink(t, protocol, shape)
      const download = link.download()
      await link.run(40 * shape.rttMs)
      const { share, queuedMs } = await measure(link.run, download, shape)
      t.ok(share > 0.97 && queuedMs < shape.rttMs / 2, `share ${share}, queue ${queuedMs} ms`)
    })
  }

  // With nine, HyStart would end the receiver's slow start, and its next upload would be slow.
  for (const { streams, skipMs = 0, ...shape } of [
    { rttMs: 80, mbits: 100, streams: 1 },
    { rttMs: 80, mbits: 400, streams: 1 },
    { rttMs: 250, mbits: 100, streams: 1 },
    // At their start, these multiply the unbounded queue faster than a ping can measure it.
    { rttMs: 80, mbits: 100, streams: 6, skipMs: 1000 },
  ]) {
    t.test(
      `${protocol}: a receiver has under nine packets in flight at ${shape.mbits} Mbit/s and ${shape.rttMs} ms, streams: ${streams}`,
      async t => {
        const link = await simulatedLink(t, protocol, shape)
        const downloads = Array.from({ length: streams }, () => link.download())
        await link.run(skipMs)
        const packets = await link.receiverPackets(40 * shape.rttMs - skipMs)
        const share = downloads.reduce((sum, { read }) => sum + read, 0) / (40 * shape.rttMs * shape.mbits * 125)
        t.ok(packets < 9 && share > 0.8, `${packets} packets, share ${share}`)
      },
    )
  }

  // After a pause, TCP sends its congestion window at once, which overflows a short queue.
  t.test(`${protocol}: the sender does not pause when its window shrinks, and only briefly after a loss`, async t => {
    const link = await simulatedLink(t, protocol, { rttMs: 250, mbits: 10 })
    link.download()
    await link.run(1500)
    t.equal(await link.idleMs(8000), 0)
    for (let i = 0; i < 4; i++) {
      link.losePacket()
      const idleMs = await link.idleMs(6100)
      t.ok(idleMs < 100, `${idleMs} ms`)
    }
  })

  t.test(`${protocol}: the window follows a path that becomes longer, and a link that becomes faster`, async t => {
    const shape = { rttMs: 0, mbits: 30 }
    const link = await simulatedLink(t, protocol, shape)
    const download = link.download()
    await link.run(500)
    for (const change of [{ rttMs: 250 }, { mbits: 90 }]) {
      Object.assign(shape, change)
      await link.run(8000)
      const { share } = await measure(link.run, download, shape)
      t.ok(share > 0.95, `share ${share}`)
    }
  })

  t.test(`${protocol}: 1,000 readers that stall hold their initial windows plus the budget at most, and return it`, async t => {
    setLimits(t, windowLimits, { budgetBytes: 16 * 1024 * 1024 })
    const link = await simulatedLink(t, protocol, { rttMs: 80, mbits: 2000 })
    const downloads = Array.from({ length: 10 }, () => link.download(3_000_000))
    await link.run(2000)
    downloads.push(...Array.from({ length: 990 }, () => link.download(50_000)))
    await link.run(3000)
    const beyond = downloads.reduce((sum, each) => sum + each.buffered() - initialWindow, 0)
    t.ok(downloads[0]!.buffered() > 2 * initialWindow, 'windows had grown')
    t.ok(beyond <= windowLimits.budgetBytes && windowBudget.used <= windowLimits.budgetBytes, `${beyond} bytes`)
    await link.close()
    t.equal(windowBudget.used, 0)
  })

  t.test(`${protocol}: a sender whose pings wait behind its own data on a slow link is never taken for silent`, async t => {
    const link = await simulatedLink(t, protocol, { rttMs: 80, mbits: 0.5 })
    for (let i = 0; i < 8; i += 1) link.download()
    let wasSilent = false
    await link.run(20_000, () => (wasSilent ||= link.sender.isSilent))
    t.equal(wasSilent, false)
  })
}

t.test('a window of only a few socket reads is used completely', async t => {
  for (const mbits of [16, 18, 21, 25]) {
    const link = await simulatedLink(t, 'mux', { rttMs: 80, mbits })
    link.download()
    await link.run(3000)
    t.equal(await link.idleMs(3000), 0, `${mbits} Mbit/s`)
  }
})

t.test('a stream that falls idle returns its part of the budget', async t => {
  const link = await simulatedLink(t, 'mux', { rttMs: 80, mbits: 100 })
  const download = link.download()
  await link.run(2000)
  t.ok(windowBudget.used > 500_000)
  download.isSending = false
  await link.run(12_000)
  t.equal(windowBudget.used, 0)
})

t.test('a peer cannot enlarge the budget by giving back a window that it never had', async t => {
  const server = hand('server')
  await server.hear(window(syn, 1), encode(2, ack, 1, 100_000))
  t.equal(server.session.fault, 'window exceeded', 'the session fails')
  t.equal(windowBudget.used, 0, 'the budget is unchanged')
})

t.test("one partner's stalled readers leave half of the budget to the others", async t => {
  setLimits(t, windowLimits, { budgetBytes: 16 * 1024 * 1024 })
  const grow = (partner: { grownBytes: number }) => {
    const tuner = { partner, grownBytes: 0, announce() {} } as unknown as WindowTuner
    for (let id = 0; id < 50; id++) {
      const window = new StreamWindow(tuner, id, initialWindow)
      Reflect.set(window, 'target', windowLimits.maxBytes)
      window.update()
    }
    t.teardown(() => (windowBudget.used -= partner.grownBytes))
    return partner.grownBytes / windowLimits.budgetBytes
  }
  t.equal(grow({ grownBytes: 0 }), 1 / 2, 'the first partner gets half')
  t.equal(grow({ grownBytes: 0 }), 1 / 4, 'the next gets half of the rest')
})
