/** Restarts the agent of isthmus while requests pass its Envoys, each from one Envoy over mTLS to the next, and counts those that fail. */
import { Agent } from 'node:http'
import { setTimeout as sleep } from 'node:timers/promises'
import { messageOf } from '../../src/lib/errors.ts'
import { call, until, type ClusterProcess } from '../../test/support/processes.ts'
import { endsWithUs } from '../machine/scratch.ts'
import { change, verify } from './changes.ts'
import type { Mesh, Sidecar } from './mesh.ts'

export interface Restart {
  signal: NodeJS.Signals
  sent: number
  failures: string[]
  /** From the signal until the agent answers again, and until all Envoys are connected to it. */
  agentBackMs: number
  envoysBackMs: number
}

/** Between the requests of one caller. Each Envoy has a caller that keeps its connection, and one that does not. */
const pauseMs = 100
/** Requests go on until the restarted agent has run each check of a sidecar. */
const checkIntervalMs = 10_000

export async function measureRestart(mesh: Mesh, cluster: ClusterProcess, signal: NodeJS.Signals): Promise<Restart> {
  const failures: string[] = []
  let sent = 0
  let isOver = false
  const caller = async ({ next: { host, port } }: Sidecar, keepAlive: boolean) => {
    const agent = new Agent({ keepAlive })
    await sleep(Math.random() * pauseMs)
    for (;;) {
      if (isOver) return agent.destroy()
      sent += 1
      try {
        const { status, text } = await call(port, '/', { host, agent, timeoutMs: 5000 })
        if (status !== 200) failures.push(`${status} ${text}`)
      } catch (error) {
        failures.push(messageOf(error))
      }
      await sleep(pauseMs)
    }
  }
  const callers = mesh.sidecars.flatMap(each => [caller(each, true), caller(each, false)])
  await sleep(1000)
  const beganMs = performance.now()
  await cluster.agent.stop(signal)
  const answered = mesh.sidecars.map(({ relay }) => relay.answered)
  await cluster.restartAgent().finally(() => endsWithUs(cluster.agent))
  const agentBackMs = performance.now() - beganMs
  await until('all Envoys are connected again', async () => mesh.sidecars.every(({ relay }, i) => relay.answered > answered[i]!))
  const envoysBackMs = performance.now() - beganMs
  await sleep(Math.max(2000, checkIntervalMs - (envoysBackMs - agentBackMs)))
  await change(mesh)
  await verify(mesh)
  isOver = true
  await Promise.all(callers)
  return { signal, sent, failures, agentBackMs, envoysBackMs }
}
