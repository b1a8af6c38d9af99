/**
 * What idle customers cost a vendor on `isthmus up`. Each customer has a share in both directions, and each share was called once. CPU and
 * PSS are those of the agent, the gateway and the sidecars; figures per customer are increases over the vendor with one.
 * `--customers 10,100,1000`; `--build OTHER/dist` runs beside this build, up to `--other-customers`. Needs root.
 * `--only customer`, `trouble` or `recovery` runs the file of that name instead.
 */
import { spawn } from 'node:child_process'
import { randomUUID } from 'node:crypto'
import { once } from 'node:events'
import { resolve } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import { parseArgs } from 'node:util'
import { forEachOf } from '../agent-under-test.ts'
import { cpuMicros } from '../machine/process.ts'
import { nodeBuild } from '../machine/programs.ts'
import { quantile } from '../path/statistics.ts'
import { measureCustomer } from './customer.ts'
import { Fleet, probedCustomers } from './fleet.ts'
import { MemoryLimit } from './memory-limit.ts'
import { measureRecovery } from './recovery.ts'
import { measureTrouble } from './trouble.ts'

const { values } = parseArgs({
  options: {
    only: { type: 'string', default: 'idle' },
    customers: { type: 'string' },
    'other-customers': { type: 'string', default: '10,100' },
    build: { type: 'string', multiple: true, default: [] },
    inside: { type: 'string' },
  },
})
const usualSizes: Record<string, string> = { idle: '10,100,1000', customer: '1', trouble: '200', recovery: '1000' }
if (!Object.hasOwn(usualSizes, values.only)) throw new Error('--only takes idle, customer, trouble or recovery')
const sizes = values.customers ?? usualSizes[values.only]!
const ownBuild = resolve(import.meta.dirname, '../..')
const quietMs = 90_000
const changes = 9
const limitMiB = 1024
const sampledCustomers = 100

const sum = (all: number[]) => all.reduce((a, b) => a + b, 0)
const byRole = (all: number[]) => `${sum(all).toFixed(0)} (${all.map(each => each.toFixed(0)).join(' + ')})`
const report = (fleet: Fleet, text: string) => console.log(`${values.inside}, ${fleet.size} customers: ${text}`)

async function observe(fleet: Fleet, work: () => Promise<unknown>): Promise<{ cpuMs: number[]; seconds: number }> {
  const [before, beganMs] = [fleet.pids.map(cpuMicros), performance.now()]
  await work()
  return { cpuMs: fleet.pids.map((pid, at) => (cpuMicros(pid) - before[at]!) / 1000), seconds: (performance.now() - beganMs) / 1000 }
}

async function idleCost(fleet: Fleet) {
  await delay(quietMs)
  const before = fleet.wireBytes
  const { cpuMs, seconds } = await observe(fleet, () => delay(60_000))
  const dailyMB = (((fleet.wireBytes - before) / seconds) * 86_400) / 1e6 / fleet.size
  return { cpu: cpuMs.map(ms => ms / seconds), pss: fleet.memoryMiB, dailyMB }
}

/** Returns the median CPU time of a change, less that of being idle. */
async function changeCost(fleet: Fleet, idleCpu: number[], change: (round: number) => Promise<void>): Promise<string> {
  const rounds: number[][] = []
  for (let round = 0; round < changes; round++) {
    const { cpuMs, seconds } = await observe(fleet, () => change(round).then(() => delay(500)))
    rounds.push(cpuMs.map((ms, at) => ms - idleCpu[at]! * seconds))
  }
  const medianOf = (at: number) =>
    quantile(
      rounds.map(each => each[at]!),
      0.5,
    )
  return `${byRole(idleCpu.map((_, at) => medianOf(at)))} ms`
}

/** Calls in both directions with the customers that `pick` returns, until `work` has ended. */
async function failuresDuring(fleet: Fleet, pick: (call: number) => number | undefined, work: Promise<unknown>): Promise<string> {
  const calls: Promise<boolean>[] = []
  const timer = setInterval(() => {
    const number = pick(calls.length)
    if (number !== undefined) calls.push(fleet.works(number))
  }, 250)
  await work.finally(() => clearInterval(timer))
  return `${(await Promise.all(calls)).filter(isOk => !isOk).length} of ${calls.length} pairs of calls failed`
}

async function restart(fleet: Fleet, limit: MemoryLimit): Promise<void> {
  await fleet.stopVendor()
  await delay(60_000)
  const before = fleet.refusedDials
  await delay(20_000)
  report(fleet, `each dials a stopped vendor ${((fleet.refusedDials - before) / 20 / fleet.size).toFixed(2)} times a second`)
  const [back, beganMs] = [[] as number[], Date.now()]
  await fleet.startVendor(limit)
  // Calling all customers at once would measure their own processes, so the probed ones and a sample are called.
  const stride = Math.ceil(fleet.size / sampledCustomers)
  const awaitBack = async (number: number) => {
    if (number >= probedCustomers && number % stride !== 0) return
    while (!(await fleet.works(number))) await delay(1000)
    if (number < probedCustomers) back.push(number)
  }
  const awaitStreams = async () => {
    while ((await fleet.heardSince(beganMs).catch(() => 0)) < fleet.size) await delay(3000)
  }
  const allBack = Promise.all([awaitStreams(), forEachOf(fleet.size, awaitBack, 8)])
  const failures = await failuresDuring(fleet, call => back[call % back.length], allBack)
  report(fleet, `all are back ${((Date.now() - beganMs) / 1000).toFixed(0)} s after the start; with those back, ${failures}`)
}

async function callAll(fleet: Fleet, limit: MemoryLimit): Promise<void> {
  await delay(quietMs)
  report(fleet, `with a limit of ${limitMiB} MiB, idle ${byRole(fleet.memoryMiB)} MiB`)
  const results: boolean[] = []
  const { seconds } = await observe(fleet, () => forEachOf(fleet.size, async number => void results.push(await fleet.works(number)), 2))
  const failures = `${results.filter(isOk => !isOk).length} pairs of calls failed, ${limit.killedProcesses} processes were killed`
  report(fleet, `after a call to every share in ${seconds.toFixed(0)} s, ${byRole(fleet.memoryMiB)} MiB; ${failures}`)
}

async function measureIdle(fleet: Fleet): Promise<void> {
  await fleet.startVendor()
  await fleet.add()
  const base = await idleCost(fleet)
  for (const size of sizes.split(',').map(Number)) {
    // Release 92ab3a5 can lose a port if two are opened at once.
    await forEachOf(size - fleet.size, () => fleet.add(), values.inside === ownBuild ? 6 : 1)
    const { cpu, pss, dailyMB } = await idleCost(fleet)
    const each = (all: number[], ofOne: number[]) => ((sum(all) - sum(ofOne)) / (fleet.size - 1)).toFixed(2)
    report(fleet, `idle ${byRole(cpu)} ms/s, ${byRole(pss)} MiB`)
    report(fleet, `each ${dailyMB.toFixed(1)} MB a day, ${each(cpu, base.cpu)} ms/s, ${each(pss, base.pss)} MiB`)
    report(fleet, `one revocation ${await changeCost(fleet, cpu, round => fleet.share('DELETE', round))}`)
    for (let round = 0; round < changes; round++) await fleet.share('PUT', round)
    report(fleet, `one more customer ${await changeCost(fleet, cpu, () => fleet.add())}`)
  }
  // One customer is busy throughout. The quiet ones are called in turn, for five seconds each.
  const pick = (call: number) => (call % 2 === 0 ? 0 : Math.floor(call / 20) % probedCustomers)
  const upgrade = fleet.upgradeVendor().then(() => delay(10_000))
  report(fleet, `during an upgrade, ${await failuresDuring(fleet, pick, upgrade)}`)
  const limit = new MemoryLimit(`isthmus-bench-${randomUUID()}`, limitMiB)
  await restart(fleet, limit)
  await callAll(fleet, limit)
  await fleet.stopVendor()
  limit.remove()
}

async function runInNamespaces(build: string, customers: string): Promise<void> {
  const command = [process.execPath, import.meta.filename, '--inside', resolve(build), '--customers', customers, '--only', values.only]
  const child = spawn('unshare', ['--net', '--mount', '--pid', '--fork', '--mount-proc', '--kill-child', ...command], { stdio: 'inherit' })
  if ((await once(child, 'exit'))[0] !== 0) process.exitCode = 1
}

if (values.inside) {
  const fleet = new Fleet(values.inside)
  const part = { customer: measureCustomer, trouble: measureTrouble, recovery: measureRecovery }[values.only] ?? measureIdle
  await part(fleet, Number(sizes), text => report(fleet, text))
  process.exit()
}
console.log(`Node ${nodeBuild(process.execPath)}`)
await Promise.all([runInNamespaces(ownBuild, sizes), ...values.build.map(build => runInNamespaces(build, values['other-customers']))])
