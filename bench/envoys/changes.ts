/** How long a change of health takes from its write until the last Envoy has acknowledged it, and the agent's CPU for it. Nothing is polled meanwhile. */
import { setTimeout as sleep } from 'node:timers/promises'
import { call, within } from '../../test/support/processes.ts'
import { cpuMicros } from '../machine/process.ts'
import { changing, type Mesh } from './mesh.ts'

/** Milliseconds from the write, for the last Envoy. */
export interface Change {
  sentMs: number
  acknowledgedMs: number
}

export interface Round {
  changes: Change[]
  cpuMs: number
  elapsedMs: number
}

/** Longer than the time in which isthmus gathers changes that follow each other. */
const pauseMs = 50

export async function change(mesh: Mesh): Promise<Change> {
  const passages = Promise.all(mesh.sidecars.map(({ relay }) => relay.next(changing.cluster)))
  const beganMs = performance.now()
  await mesh.flip()
  const all = await within(`each Envoy of ${mesh.name} acknowledges a change`, passages)
  await sleep(pauseMs)
  const last = (key: keyof Change) => Math.max(...all.map(each => each[key])) - beganMs
  return { sentMs: last('sentMs'), acknowledgedMs: last('acknowledgedMs') }
}

/** Throws unless the admin port of each Envoy shows the health that was written last. */
export async function verify({ name, sidecars, isHealthy }: Mesh): Promise<void> {
  const expected = isHealthy ? 'healthy' : '/failed_eds_health'
  for (const { admin } of sidecars) {
    const lines = (await call(admin, '/clusters')).text.split('\n')
    const line = lines.find(each => each.startsWith(changing.cluster) && each.includes(`::${changing.endpoint}::health_flags::`))
    if (!line?.endsWith(`::${expected}`)) throw new Error(`an Envoy of ${name} should show ${expected}, and shows: ${line}`)
  }
}

export async function measureRound(mesh: Mesh, count: number): Promise<Round> {
  const changes: Change[] = []
  const [cpuBefore, beganMs] = [cpuMicros(mesh.pid), performance.now()]
  while (changes.length < count) changes.push(await change(mesh))
  const round = { changes, cpuMs: (cpuMicros(mesh.pid) - cpuBefore) / 1000, elapsedMs: performance.now() - beganMs }
  await verify(mesh)
  // An even number of changes would also pass if none had arrived.
  await change(mesh)
  await verify(mesh)
  return round
}

/** The share of a core that the agent takes while nothing changes. */
export async function measureIdle({ pid }: Mesh, seconds: number): Promise<number> {
  const [cpuBefore, beganMs] = [cpuMicros(pid), performance.now()]
  await sleep(seconds * 1000)
  return (cpuMicros(pid) - cpuBefore) / 1000 / (performance.now() - beganMs)
}
