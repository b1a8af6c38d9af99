/**
 * What the first call to a name of `up --dns` costs a vendor, with its lookup. One import covers `db` of all customers, and at each size the
 * last ten have never been called. CPU is that of the agent, the gateway and the sidecars. `--customers 10,200`. Needs root.
 */
import { execFileSync, spawnSync } from 'node:child_process'
import { writeFileSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import { parseArgs } from 'node:util'
import { forEachOf } from '../agent-under-test.ts'
import { cpuMicros } from '../machine/process.ts'
import { scratchDirectory } from '../machine/scratch.ts'
import { quantile } from '../path/statistics.ts'
import { Fleet } from './fleet.ts'
import { answers } from './orders.ts'

const { values } = parseArgs({ options: { customers: { type: 'string', default: '10,200' }, inside: { type: 'boolean' } } })
const calledNames = 10
const quietMs = 20_000

async function firstCall(fleet: Fleet, number: number): Promise<{ ms: number; cpuMs: number }> {
  const cpuMs = () => fleet.pids.reduce((sum, pid) => sum + cpuMicros(pid), 0) / 1000
  const [before, beganMs] = [cpuMs(), performance.now()]
  if (!(await answers(80, `db.virtual.c${number}.consul`))) throw new Error(`the first call to customer ${number} has failed`)
  return { ms: performance.now() - beganMs, cpuMs: cpuMs() - before }
}

async function measure(): Promise<void> {
  const hosts = join(scratchDirectory(), 'hosts')
  writeFileSync(hosts, '127.0.0.1 localhost\n')
  execFileSync('mount', ['--bind', hosts, '/etc/hosts'])
  const fleet = new Fleet(resolve(import.meta.dirname, '../..'))
  await fleet.startVendor()
  for (const line of ['up --dns', 'import db@* --for host --all-peers']) await fleet.run(line)
  // The first customer warms up the code, and is not counted.
  await fleet.add({ hasPort: false })
  await delay(quietMs)
  for (let call = 0; call < 100; call++) await firstCall(fleet, 0)
  let base: { ms: number; cpuMs: number } | undefined
  for (const size of values.customers.split(',').map(Number)) {
    await forEachOf(size + 1 - fleet.size, () => fleet.add({ hasPort: false }), 6)
    await delay(quietMs)
    const calls = []
    for (let back = 0; back < calledNames; back++) calls.push(await delay(200).then(() => firstCall(fleet, size - back)))
    const [times, cpuTimes] = [calls.map(each => each.ms), calls.map(each => each.cpuMs)]
    const median = { ms: quantile(times, 0.5), cpuMs: quantile(cpuTimes, 0.5) }
    base ??= median
    const shown = (key: 'ms' | 'cpuMs') => `${median[key].toFixed(1)} ms (${(median[key] / base![key]).toFixed(2)} times the first size)`
    console.log(`${size} customers: the median first call takes ${shown('ms')}, and ${shown('cpuMs')} of CPU`)
  }
  await fleet.stopVendor()
}

if (values.inside) await measure().then(() => process.exit())
const command = [process.execPath, import.meta.filename, '--inside', '--customers', values.customers]
const namespaces = ['--net', '--mount', '--pid', '--fork', '--mount-proc', '--kill-child']
process.exitCode = spawnSync('unshare', [...namespaces, ...command], { stdio: 'inherit' }).status ?? 1
