/** A peered link in simulated time, at the shipped timings. src/proxy/link/README.md explains how to replay a seed. */
import t from 'tap'
import { linkLimits, linkProfiles } from '../../../src/proxy/link/timing.ts'
import { isDeep } from '../../support/deep.ts'
import { runSeed } from '../../support/seeded.ts'
import { SimulatedLink } from './simulation/link.ts'
import { simulate } from './simulation/scenario.ts'

const timeout = 1_800_000
t.setTimeout(timeout)

/** Long enough for unused connections to close, and for the gateways to notice that. */
const untilQuietMs = 150_000
const reverse = { way: 'reverse', protocol: 'tcp' } as const

t.test('a gateway can tell the pings of a quiet sidecar from those of an active one', async t => {
  const { sidecarToGateway, server } = linkProfiles
  t.ok(Math.max(sidecarToGateway.unusedPingMs, sidecarToGateway.openPingMs) < linkLimits.burstGapMs, 'an active sidecar pings sooner')
  t.ok(linkLimits.burstGapMs < sidecarToGateway.quietPingMs, 'a quiet one pings later')
  t.ok(sidecarToGateway.quietPingMs < server.quietPingMs, 'but before its server')
  t.equal(linkLimits.burstGapMs, 15_000, 'released sidecars, which ping after 10 and 25 s, are told apart too')
})

t.test('late pings after a single call cause no connections or reverse sessions', async t => {
  // A pause of 1.5 s makes a connection congested, and one of 2.5 s also makes it silent.
  for (const pauseMs of [1500, 2500]) {
    const seen = await SimulatedLink.run(reverse, async link => {
      await link.wait(untilQuietMs)
      await link.callFor(3000, 3000)
      const before = link.dialsOf('web') + link.dialsOf('westGateway')
      for (let ms = 0; ms < 45_000; ms += pauseMs + 200) {
        link.beginPause('api', pauseMs)
        await link.wait(pauseMs + 200)
      }
      return { dials: link.dialsOf('web') + link.dialsOf('westGateway') - before, sessions: link.sessions }
    })
    t.strictSame(seen, { dials: 0, sessions: 1 }, `with pauses of ${pauseMs} ms`)
  }
})

t.test('idle pooled connections cause no reverse sessions when their sidecars retire them', async t => {
  const counts = await SimulatedLink.run(reverse, async link => {
    for (let i = 0; i < 3; i += 1) await link.connect('db')
    await link.wait(untilQuietMs)
    const seen = new Set<number>()
    for (let ms = 0; ms < 200_000; ms += 1000) await link.wait(1000).then(() => seen.add(link.sessions))
    return [...seen]
  })
  t.strictSame(counts, [1])
})

t.test('a stalled connection of an idle pool causes no probe', async t => {
  const dials = await SimulatedLink.run(reverse, async link => {
    await link.connect('db')
    await link.wait(untilQuietMs)
    const before = link.dialsOf('web')
    link.beginPause('db', 35_000)
    await link.wait(45_000)
    return link.dialsOf('web') - before
  })
  t.equal(dials, 0)
})

t.test('a few bytes every 20 s on a connection without multiplexing keep its link active', async t => {
  // Twelve bytes have the length of a ping.
  for (const bytes of [1, 12]) {
    const sessions = await SimulatedLink.run({ ...reverse, tcpMultiplexing: false }, async link => {
      const socket = await link.connect('db')
      for (let ms = 0; ms < untilQuietMs; ms += 20_000) await link.call(socket, bytes).then(() => link.wait(20_000))
      return link.sessions
    })
    t.equal(sessions, 4, `with ${bytes} bytes`)
  }
})

t.test("after a NAT's address changes, the pooled connections of all services fail within 15 s", async t => {
  const outcomes = await SimulatedLink.run(reverse, async link => {
    // Two services use two sessions, although the quiet link wants only one.
    const pool = [await link.connect('api'), await link.connect('db')]
    await link.wait(untilQuietMs)
    link.changeAddress()
    const calls = [await link.call(pool[0]), await link.call(pool[1])]
    await link.wait(15_000)
    return calls.map(({ isAnswered }) => isAnswered)
  })
  t.strictSame(outcomes, [false, false])
})

t.test('calls that begin after an outage on a quiet link succeed', async t => {
  for (const way of ['direct', 'reverse'] as const)
    for (const [protocol, outageMs] of [
      ['http', 14_000],
      ['tcp', 20_000],
    ] as const) {
      const failed = await SimulatedLink.run({ way, protocol }, async link => {
        await link.callFor(1000)
        await link.wait(untilQuietMs)
        link.beginOutage(outageMs)
        await link.callFor(outageMs)
        const calls = await link.callFor(5000, 250)
        await link.wait(10_000)
        return calls.filter(({ isAnswered }) => !isAnswered).length
      })
      t.equal(failed, 0, `${protocol}, ${way}`)
    }
})

t.test('no call arrives twice, an idle link gains no sessions, and calls resume in time', { timeout }, async t => {
  for (let seed = runSeed; seed < runSeed + (isDeep ? 270 : 9); seed += 1)
    t.strictSame((await simulate(seed)).violations, [], `seed ${seed}`)
})
