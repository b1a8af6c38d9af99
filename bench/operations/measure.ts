/** Measures the CPU time of an operation, and how long it delays the agent's other work. */
import { setTimeout as delay } from 'node:timers/promises'
import { cpuMicros } from '../machine/process.ts'
import { quantile } from '../path/statistics.ts'
import type { Lab } from './lab.ts'
import { type Operation, resolverOf } from './list.ts'

export interface Cost {
  cpuMs: number
  dnsDelayMs: number
}

/** An agent is idle once it has used less than `cpuMs` within `windowMs`. Its CPU is counted for at most `maxWindows`. */
const idle = { windowMs: 30, cpuMs: 1.5, maxWindows: 100 }
const probeIntervalMs = 2
const warmUpRounds = 2

/** Returns the median of the rounds. A round includes the work that follows the response, such as sending a change to the peer. */
export async function measure(lab: Lab, operation: Operation, rounds: number): Promise<Cost> {
  const pid = lab.clusters[operation.side].agent.child.pid!
  const cpuMs = () => cpuMicros(pid) / 1000 + lab.commandsMs
  /** Returns the CPU time at the start of the idle window. */
  async function untilIdle(): Promise<number> {
    for (let window = 1; ; window++) {
      const beforeMs = cpuMs()
      await delay(idle.windowMs)
      if (cpuMs() - beforeMs < idle.cpuMs || window === idle.maxWindows) return beforeMs
    }
  }
  let round = 0
  async function prepared(): Promise<() => Promise<number>> {
    await operation.prepare?.(lab, round)
    await untilIdle()
    return async () => {
      const beforeMs = cpuMs()
      await operation.run(lab, round++)
      return (await untilIdle()) - beforeMs
    }
  }
  const samples: number[] = []
  for (let at = 0; at < warmUpRounds + rounds; at++) samples.push(await (await prepared())())
  // DNS queries cost CPU too, so they get a round of their own.
  const dnsDelayMs = await longestDnsDelay(lab, operation, await prepared())
  return { cpuMs: quantile(samples.slice(warmUpRounds), 0.5), dnsDelayMs }
}

async function longestDnsDelay(lab: Lab, { side }: Operation, work: () => Promise<unknown>): Promise<number> {
  const resolver = resolverOf(lab, side)
  const done = new AbortController()
  let longestMs = 0
  async function probe(): Promise<void> {
    while (!done.signal.aborted) {
      const startMs = performance.now()
      await resolver.resolve4('consul.service.consul')
      longestMs = Math.max(longestMs, performance.now() - startMs)
      await delay(probeIntervalMs)
    }
  }
  await Promise.all([probe(), work().finally(() => done.abort())])
  return longestMs
}
