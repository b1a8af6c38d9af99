/** Measures one contender once: starts new proxies, sends one request, and then applies the load. */
import { spawnSync } from 'node:child_process'
import { Connection, type Target } from '../../src/cli/commands/diagnostics/load/connection.ts'
import type { Latency } from '../../src/cli/commands/diagnostics/load/recorder.ts'
import { openLoop } from '../../src/cli/commands/diagnostics/load/loops.ts'
import { cpuMicros, residentBytes } from '../machine/process.ts'
import { started } from '../machine/programs.ts'
import type { Contender, Ground } from '../path/pair.ts'
import { limitCpu } from './cpu-limit.ts'

export interface Load {
  name: string
  rate: number
  seconds: number
  /** CPU limit of each proxy. */
  millicores?: number
  /** The caller is in a peer, and calls through the mesh gateway. */
  isPeered?: boolean
  /** isthmus runs as in daily-life.ts. The other proxies stay undisturbed. */
  isDaily?: boolean
  /** The service has the protocol tcp, and each request opens a connection. */
  isTcp?: boolean
  /** The proxies first serve enough requests for V8 to optimize their code. */
  isWarm?: boolean
}

export interface Round extends Latency {
  /** CPU of all proxies per request, in microseconds. */
  cpu: number
  /** Resident memory of all proxies at the end of the load, in MiB. */
  rss: number
}

export function targetAt(port: number, closes = false): Target {
  const close = closes ? 'connection: close\r\n' : ''
  const bytes = Buffer.from(`GET /kibibyte HTTP/1.1\r\nhost: api\r\nuser-agent: isthmus-bench\r\naccept: */*\r\n${close}\r\n`)
  return { host: '127.0.0.1', port, method: 'GET', bytes, timeoutMs: 10_000 }
}

export async function measureRound(
  contender: Contender,
  ground: Ground,
  { rate, seconds, millicores, isTcp, isWarm }: Load,
): Promise<Round> {
  globalThis.gc?.()
  const removals: (() => void)[] = []
  const agents: number[] = []
  if (millicores) started.on('measured', pid => removals.push(limitCpu(pid, millicores)))
  started.on('load', pid => agents.push(pid))
  const pair = await contender.start(isTcp ? { ...ground, protocol: 'tcp' } : ground).finally(() => started.removeAllListeners())
  // The agents share a core with the load generator and the app, and must not delay them.
  for (const pid of agents)
    if (spawnSync('chrt', ['--all-tasks', '--idle', '--pid', '0', String(pid)]).status !== 0)
      console.error(`chrt failed, so the agent ${pid} may delay requests`)
  const total = (read: (pid: number) => number) => pair.processes.reduce((sum, { pid }) => sum + read(pid), 0)
  try {
    const target = targetAt(pair.port, isTcp)
    const first = new Connection(target)
    await new Promise(resolve => first.send(resolve))
    first.close()
    if (isWarm) {
      await openLoop(target, { connections: 100, usesAll: true, rate: 1500, durationMs: 20_000 })
      // V8 compiles again when the kind of load changes, so the warm-up ends at the measured rate.
      await openLoop(target, { connections: 100, usesAll: true, rate, durationMs: 10_000 })
    }
    const cpuBefore = total(cpuMicros)
    const report = await openLoop(target, { connections: 100, usesAll: !isTcp, rate, durationMs: seconds * 1000 })
    if (report.errors > 0)
      throw new Error(`${contender.name} failed requests: ${JSON.stringify({ ...report.statuses, ...report.failures })}`)
    return { ...report.latencyMs, cpu: (total(cpuMicros) - cpuBefore) / report.answered, rss: total(residentBytes) / 2 ** 20 }
  } finally {
    await pair.stop()
    for (const remove of removals) remove()
  }
}
