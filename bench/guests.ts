/**
 * What the number of guests costs, when each has a share and has called once: CPU for a call on a new connection and for one more share, less the idle
 * CPU, and resident memory. `--guests 10,1000`, `--rounds`; with `--open`, each guest keeps its connection.
 */
import { once } from 'node:events'
import { createServer } from 'node:http'
import { Agent, get, type RequestOptions } from 'node:https'
import type { AddressInfo } from 'node:net'
import { setTimeout as delay } from 'node:timers/promises'
import { parseArgs } from 'node:util'
import { guestHost } from '../src/mesh/names/guest-names.ts'
import { guestsPath } from '../src/wire/sharing/guests.ts'
import { freePorts } from '../test/support/free-ports.ts'
import { issue } from '../test/support/partner-pki.ts'
import { until } from '../test/support/processes.ts'
import { forEachOf } from './agent-under-test.ts'
import { cpuMicros, residentBytes } from './machine/process.ts'
import { dist } from './machine/programs.ts'
import { endsWithUs } from './machine/scratch.ts'
import { intervalText, pairedRatio, quantile } from './path/statistics.ts'
import { HubCluster } from './peers/hub-cluster.ts'

const { values } = parseArgs({
  options: {
    guests: { type: 'string', default: '10,1000' },
    rounds: { type: 'string', default: '21' },
    open: { type: 'boolean' },
    build: { type: 'string', multiple: true, default: [] },
  },
})
const sizes = values.guests.split(',').map(Number)
const domain = 'partners.bench.internal'
const warmUpRounds = 5
const callsPerRound = 100
const settleMs = 300
/** A cost can be negative when the idle CPU of its round was above average. */
const leastMs = 0.01

const app = createServer({ keepAliveTimeout: 0 }, (_request, response) => response.end()).listen(0, '127.0.0.1')
await once(app.unref(), 'listening')

async function start(build: string, guests: number) {
  const hub = await HubCluster.start(build, 0)
  const { cluster } = hub
  const [port] = (await freePorts(1)) as [number]
  await cluster.api('PUT', '/v1/config', { Kind: 'proxy-defaults', Name: 'global', Config: { protocol: 'http' } })
  await cluster.api('PUT', '/v1/config', { Kind: 'mesh', Guests: { Domain: domain } })
  // The last guest is the one whose share is measured.
  const names = Array.from({ length: guests + 1 }, (_, i) => `guest-${i}`)
  const pins = names.map(name => issue(name))
  const create = (i: number) =>
    cluster.api('PUT', `${guestsPath}/${names[i]}`, { Callers: [{ Name: 'web', Certificates: [pins[i]!.cert] }] })
  await forEachOf(names.length, create, 4)
  const further = names.splice(-1)
  for (let at = 0; at < guests; at += 50) await hub.share('PUT', 'api', names.slice(at, at + 50))
  const pids = {
    agent: cluster.agent.child.pid!,
    sidecar: await hub.sidecar('api', (app.address() as AddressInfo).port),
    gateway: endsWithUs(await cluster.proxy('gateway', 'gateway', '--address', `127.0.0.1:${port}`)).child.pid!,
  }
  const ca = (await cluster.api('GET', '/v1/connect/ca/roots?pem=true')).text
  const call = async (i: number, agent: RequestOptions['agent'] = false) => {
    const [{ cert, key }, servername] = [pins[i]!, guestHost('api', names[i]!, domain)]
    const [response] = await once(
      get({ host: '127.0.0.1', port, servername, headers: { host: servername }, ca, cert, key, agent }),
      'response',
    )
    await once(response.resume(), 'end')
    if (response.statusCode !== 200) throw new Error(`${servername}: status ${response.statusCode}`)
    return true
  }
  await until('the first guest is served', () => call(0))
  const megabytes = () => (residentBytes(pids.gateway) / 1e6).toFixed(0)
  const before = megabytes()
  const pool = values.open && new Agent({ keepAlive: true })
  await forEachOf(guests, i => call(i, pool), 4)
  console.log(`The gateway with ${guests} guests: ${before} MB after the first call, ${megabytes()} MB once all have called.`)
  return { hub, pids, call, further, costs: new Map<string, number[]>() }
}

async function round({ hub, pids, call, further, costs }: Awaited<ReturnType<typeof start>>, isCounted: boolean): Promise<void> {
  const cpuMs = () => Object.values(pids).map(pid => cpuMicros(pid) / 1000)
  const observe = async (work: () => Promise<unknown>) => {
    const [before, beganMs] = [cpuMs(), performance.now()]
    await work()
    await delay(settleMs)
    return { used: cpuMs().map((ms, i) => ms - before[i]!), elapsedMs: performance.now() - beganMs }
  }
  const idle = await observe(() => delay(0))
  const measure = async (what: string, times: number, roles: string[], work: () => Promise<unknown>) => {
    const { used, elapsedMs } = await observe(() => forEachOf(times, work, 1))
    for (const role of isCounted ? roles : []) {
      const [row, i] = [`${what} | ${role}`, Object.keys(pids).indexOf(role)]
      costs.set(row, [...(costs.get(row) ?? []), Math.max(leastMs, (used[i]! - (idle.used[i]! * elapsedMs) / idle.elapsedMs) / times)])
    }
  }
  await measure('a handshake and its call', callsPerRound, ['gateway'], () => call(0))
  await measure('one share', 1, Object.keys(pids), () => hub.share('PUT', 'api', further))
  await observe(() => hub.share('DELETE', 'api', further))
}

const builds = [dist, ...values.build]
const hubs = []
for (const build of builds) for (const guests of sizes) hubs.push(await start(build, guests))
for (let number = 0; number < warmUpRounds + Number(values.rounds); number++)
  for (const at of hubs.keys()) await round(hubs[(at + number) % hubs.length]!, number >= warmUpRounds)

const heads = [...sizes.map(guests => `${guests} guests, ms`), ...sizes.slice(1).map(guests => `${guests} of ${sizes[0]}`)]
for (const [at, build] of builds.entries()) {
  const own = hubs.slice(at * sizes.length, (at + 1) * sizes.length)
  console.log(`\n${build}\n\n| Node ${process.version} | process | ${heads.join(' | ')} |\n|---|---|${'---|'.repeat(heads.length)}`)
  for (const row of own[0]!.costs.keys()) {
    const all = own.map(({ costs }) => costs.get(row)!)
    const ratios = all.slice(1).map(each => intervalText(pairedRatio(each, all[0]!)))
    console.log(`| ${row} | ${[...all.map(each => quantile(each, 0.5).toFixed(2)), ...ratios].join(' | ')} |`)
  }
}
await Promise.all(hubs.map(({ hub }) => hub.stop()))
