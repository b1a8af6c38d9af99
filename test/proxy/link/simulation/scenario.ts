/** A random sequence of calls, quiet times and faults, and the promises of docs/wan.md and docs/behind-nat.md that it must keep. */
import type { Socket } from 'node:net'
import { seeded } from '../../../support/seeded.ts'
import { SimulatedLink, type Call, type Setup } from './link.ts'

const ways = ['reverse', 'direct', 'local'] as const
const protocols = ['tcp', 'http', 'http2'] as const
const faultKinds = ['outage', 'address change', 'pause'] as const
const rounds = 4

/** From this time after the end of a fault, every new call succeeds. */
const resumeMs = { outage: 1000, 'address change': 15_000, pause: 1000 }
/** The same for a peer behind NAT, after an outage beyond the tolerance. */
const redialMs = 6000
/** The longest wait of such a call. After a quiet time, it may wait for a new reverse session. */
const maxWaitMs = 30_000

/** Nine consecutive seeds cover each protocol on each way. */
export function setupOf(seed: number): Setup {
  return { seed, way: ways[seed % 3]!, protocol: protocols[Math.floor(seed / 3) % 3]! }
}

export function simulate(seed: number): Promise<{ violations: string[]; trace: string[]; calls: Call[] }> {
  const setup = setupOf(seed)
  const random = seeded(seed)
  const oneOf = <T>(choices: readonly T[]) => choices[Math.floor(random() * choices.length)]!
  return SimulatedLink.run(setup, async link => {
    const { world, calls } = link
    const { trace } = link.network
    const violations: string[] = []
    const note = (text: string) => trace.push(`${world.nowMs.toFixed(2)} ${text}`)
    const mustSucceed: Call[] = await link.callFor(2000)
    for (let round = 0; round < rounds; round += 1) {
      const pool: Socket[] = []
      for (let left = oneOf([0, 1, 3]); left > 0; left -= 1) pool.push(await link.connect('db'))
      await link.wait(oneOf([1000, 20_000, 100_000, 200_000]) + Math.floor(random() * 25_000))
      const [kind, isIdle, sessions] = [oneOf(faultKinds), random() < 0.4, link.sessions]
      const ms = kind === 'address change' ? 0 : oneOf(kind === 'outage' ? [1000, 5000, 12_000, 20_000, 70_000] : [1500, 3000, 8000])
      const paused = oneOf(['web', 'eastGateway', 'westGateway', 'api', 'db'] as const)
      note(`${kind} ${kind === 'pause' ? `of ${paused} ` : ''}for ${ms} ms, ${isIdle ? 'without' : 'with'} calls`)
      if (!isIdle && random() < 0.5) await link.callFor(1000 + Math.floor(random() * 500), 100)
      if (kind === 'outage') link.beginOutage(ms)
      else if (kind === 'pause') link.beginPause(paused, ms)
      else link.changeAddress()
      const resumedMs = world.nowMs + ms + (setup.way === 'reverse' && ms > 30_000 ? redialMs : resumeMs[kind])
      if (isIdle) {
        await link.wait(ms + 45_000)
        if (link.sessions > Math.max(1, sessions))
          violations.push(`an idle link went from ${sessions} to ${link.sessions} sessions, at ${world.nowMs} ms`)
      }
      const made = await link.callFor(isIdle ? 2000 : resumedMs - world.nowMs + 5000)
      mustSucceed.push(...made.filter(({ startMs }) => startMs >= resumedMs))
      await link.wait(maxWaitMs)
      for (const socket of pool) await world.on(undefined, () => socket.destroy())
    }
    for (const { id, arrivals } of calls) if (arrivals > 1) violations.push(`call ${id} arrived ${arrivals} times`)
    for (const { id, startMs, endMs = Infinity, isAnswered } of mustSucceed)
      if (!isAnswered || endMs - startMs > maxWaitMs) violations.push(`call ${id} of ${startMs} ms ${isAnswered ? 'is late' : 'fails'}`)
    return { violations, trace: [...trace], calls }
  })
}
