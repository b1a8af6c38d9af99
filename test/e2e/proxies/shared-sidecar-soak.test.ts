// `isthmus sidecar --all` with many services under traffic, scrapes and churn: no request fails, and memory and descriptors stay flat.
// It runs 200 services for 30 minutes with ISTHMUS_DEEP=1; the short run is too brief to judge memory.
import { readdirSync } from 'node:fs'
import { setTimeout as delay } from 'node:timers/promises'
import t from 'tap'
import { messageOf } from '../../../src/lib/errors.ts'
import { callerLimits } from '../../../src/proxy/telemetry/caller-usage.ts'
import { isDeep } from '../../support/deep.ts'
import { freePorts, isFree } from '../../support/free-ports.ts'
import { needsProc } from '../../support/needs.ts'
import { call, until } from '../../support/processes.ts'
import { startSharedHost } from '../../support/scenes/shared-host.ts'

const services = isDeep ? 200 : 20
const periodMs = isDeep ? 300_000 : 2000
const periods = { warmUp: 2, measured: 4 }
/** Three of four replacements bring a new caller. On a busy machine, the warm-up is extended until their counters are at the limit. */
const warmUpReplacements = isDeep ? (callerLimits.local * 4) / 3 : 0
/** Preloaded into the proxy. Unlike `gc()`, this collection also releases V8's spare pages, which vary by more than a leak would add. */
const memoryProbe = `import { Session } from 'node:inspector'
const session = new Session()
session.connect()
const report = () => console.log('memory', JSON.stringify(process.memoryUsage()))
process.on('SIGWINCH', () => session.post('HeapProfiler.collectGarbage', report))`
const mib = (bytes: number) => Number((bytes / 2 ** 20).toFixed(1))

t.test(`${services} services with churn`, { skip: needsProc() }, async t => {
  const host = await startSharedHost()
  t.teardown(() => host.stop())
  const AccessLogs = { Enabled: true, Type: 'file', Path: '/dev/null' }
  await host.api('PUT', '/v1/config', { Kind: 'proxy-defaults', Name: 'global', Config: { protocol: 'http' }, AccessLogs })
  const nameOf = (i: number) => `service-${i % services}`
  const ports: number[] = []
  for (let i = 0; i < services; i++) ports.push(await host.register(nameOf(i), nameOf(i + 1)))
  process.env['NODE_OPTIONS'] = `--import=data:text/javascript,${encodeURIComponent(memoryProbe)}`
  const all = await host.start('--log-level', 'warn')
  for (const port of ports) await host.callerAt(port)

  const failures: string[] = []
  const done = { requests: 0, replacements: 0, isOver: false }
  const request = async (port: number, caller: string) => {
    const seen = await call(port, '/').then(({ text }) => text, messageOf)
    if (seen !== caller) failures.push(`${caller}: ${seen}`)
    done.requests += 1
  }
  const traffic = async () => {
    for (let i = 0; !done.isOver; i++) await Promise.all([request(ports[i % services]!, nameOf(i)), delay(20)])
  }
  /**
   * A service comes and goes, and so does a second instance of the one that it calls. A service keeps the counters of its callers up to
   * `callerLimits`, so all new names call the same one, which reaches that limit during the warm-up. Every fourth name recurs, and calls another.
   */
  const churn = async () => {
    const [Port, ...own] = (await freePorts(3)) as [number, number, number]
    for (let i = 0; !done.isOver; done.replacements = ++i) {
      const [job, callee] = i % 4 === 0 ? [`job-${i % services}`, nameOf(i)] : [`job-${i}`, nameOf(0)]
      const ID = `instance-${i}`
      await host.api('PUT', '/v1/agent/service/register', {
        ID,
        Name: callee,
        Port: host.appPort,
        Connect: { SidecarService: { Port } },
      })
      const port = await host.register(job, callee, {}, own)
      for (const id of [job, ID]) await host.state(id, /LIVE/)
      for (let n = 0; n < 10; n++) await Promise.all([request(port, job), delay(100), n === 5 && host.deregister(ID)])
      await host.deregister(job)
      await until('the ports are closed', async () => (await isFree(port)) && isFree(Port))
    }
  }
  const running = Promise.all([traffic(), churn()])

  const measure = async () => {
    // The minimum of a period leaves out connections in flight.
    let descriptors = Infinity
    for (const endMs = performance.now() + periodMs; performance.now() < endMs; await delay(Math.min(periodMs, 10_000))) {
      const { text } = await host.admin('/metrics')
      if (!/^process_resident_memory_bytes\S* \d/m.test(text)) failures.push(`scrape: ${text.slice(0, 200)}`)
      descriptors = Math.min(descriptors, readdirSync(`/proc/${all.child.pid}/fd`).length)
    }
    const logged = all.log().length
    all.child.kill('SIGWINCH')
    const usage = JSON.parse(await until('memory is measured', async () => /memory (\{.*\})/.exec(all.log().slice(logged))?.[1]))
    const sample = { descriptors, heapMiB: mib(usage.heapUsed), residentMiB: mib(usage.rss) }
    t.comment(JSON.stringify({ ...sample, requests: done.requests, replacements: done.replacements, failures: failures.length }))
    return sample
  }
  const samples = []
  while (samples.length < periods.warmUp || done.replacements < warmUpReplacements) samples.push(await measure())
  const warm = samples.at(-1)!
  for (let i = 0; i < periods.measured; i++) samples.push(await measure())
  done.isOver = true
  await running
  const last = samples.at(-1)!
  t.same(failures, [])
  t.notMatch(all.log(), /"level":"error"|Warning:/)
  t.equal(Object.keys((await host.admin('/certs')).json as object).length, services)
  // In the short run, the pools are still filling.
  t.ok(last.descriptors <= (isDeep ? warm.descriptors * 1.05 : services * 10), 'descriptors are flat')
  if (!isDeep) return
  // V8 still compiles code, and the authorizer's cache of callers fills.
  t.ok(last.heapMiB <= warm.heapMiB + 2.5, 'the heap is flat')
  t.ok(last.residentMiB <= warm.residentMiB * 1.05, 'resident memory is flat')
})
