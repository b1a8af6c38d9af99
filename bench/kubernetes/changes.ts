// `npm run bench:kubernetes`: what an endpoint change costs with 200 and with 2,000 pods, from the watch event to the compiled plans of the callers. Each service
// has ten pods and a Service with two ports. Each pod has a token and a snapshot stream, and calls both ports of the next service. The API server is a stand-in
// in this process, so its CPU is included. Each size has a process; they take turns, and the median round counts.
import { fork } from 'node:child_process'
import { once } from 'node:events'
import { setImmediate as nextTurn, setTimeout as delay } from 'node:timers/promises'
import type { Resolved } from '../../src/agent/identity/acl/resolver.ts'
import { coalesceMs } from '../../src/agent/mesh/snapshots/snapshots.ts'
import type { TokenView } from '../../src/agent/mesh/snapshots/token-tables.ts'
import { Closing } from '../../src/lib/closing.ts'
import { compile, resourceKey, type Plan } from '../../src/mesh/plan/plan.ts'
import type { Resource, SnapshotLine } from '../../src/mesh/snapshot/snapshot.ts'
import { startScene } from '../../test/kubernetes/scene.ts'
import { eventually } from '../../test/support/until.ts'

const [rounds, flips, replacements] = [5, 120, 40]
const [small, large] = [200, 2000]
const ports = [
  { name: 'http', port: 80, targetPort: 8080 },
  { name: 'grpc', port: 9090 },
]

type Cost = Record<'CPU ms' | 'store writes' | 'resources sent', number>

/** Returns the function that measures one round. */
async function prepare(size: number, closing: Closing): Promise<() => Promise<Record<string, Cost>>> {
  const { api, parts, addPod, addService } = await startScene({ teardown: close => closing.keep(undefined, close) })
  const { tables } = parts
  api.put('/api/v1/namespaces/shop', { metadata: { labels: { 'isthmus.mesh/inject': 'enforce' } } })
  const addresses = Array.from({ length: size / 10 }, (_, i) => addService('shop', `app-${i}`, { ports }))
  let sent = 0

  async function until(node: string, holds: () => boolean): Promise<void> {
    while (!holds()) {
      const { topics, index } = tables.checksOfNode(node)
      if (!(await tables.waitFor(topics, index, 60_000))) throw new Error(`${node} did not follow its pod`)
    }
  }

  async function startPod(i: number) {
    const service = i % addresses.length
    const pod = addPod('shop', `app-${service}`)
    const { secretId } = await pod.login()
    await pod.register()
    pod.setReady(true)
    await until(pod.node, () => pod.status() === 'passing')
    return { ...pod, service, secretId }
  }

  /** Plays the sidecar's part of the stream. */
  function follow({ service, node, secretId }: Awaited<ReturnType<typeof startPod>>) {
    const resources = new Map<string, Resource>()
    let plan: Plan | undefined
    const onLines = (lines: SnapshotLine[]) => {
      const changed = lines.filter(each => each.kind !== 'sync')
      for (const each of changed) void (each.value === null ? resources.delete(resourceKey(each)) : resources.set(resourceKey(each), each))
      if (changed.length > 0) plan = compile(new Map(resources), plan)
      sent += changed.length
    }
    let known: { resolved: unknown; view: TokenView } | undefined
    const view = () => {
      const resolved = parts.resolver.resolve(secretId) as Resolved
      if (known?.resolved !== resolved) known = { resolved, view: { ...resolved, overlooks: false } }
      return known.view
    }
    const names = ports.map(({ port }) => `${addresses[(service + 1) % addresses.length]}:${port}`)
    return parts.snapshots.stream(`app-${service}-sidecar-proxy`, onLines, { view, node, names })!
  }

  async function costOf(count: number, change: (i: number) => Promise<void>): Promise<Cost> {
    const before = { cpu: process.cpuUsage(), writes: tables.revision, sent }
    for (let i = 0; i < count; i += 1) await change(i)
    await delay(2 * coalesceMs)
    const { user, system } = process.cpuUsage(before.cpu)
    const each = (total: number) => Number((total / count).toFixed(2))
    return {
      'CPU ms': each((user + system) / 1000),
      'store writes': each(tables.revision - before.writes),
      'resources sent': each(sent - before.sent),
    }
  }

  const pods: Awaited<ReturnType<typeof startPod>>[] = []
  const reports = setInterval(() => pods.forEach(({ node }) => parts.proxyNodes.heard(node)), 5000)
  closing.keep(reports, clearInterval)
  for (let i = 0; i < size; i += 20) pods.push(...(await Promise.all(Array.from({ length: 20 }, (_, n) => startPod(i + n)))))
  await eventually(() => tables.clusterIps().value.every(each => each.ports.length === ports.length))
  // The first pod of a network is announced to all sidecars. A cluster soon has had pods in all its networks, and so has this one.
  const announcer = addPod('shop', 'app-0')
  announcer.change({ status: { podIP: `127.1.${(size >> 8) + 1}.255` } })
  await eventually(() => tables.podRanges().value!.networks.length > (size >> 8) + 1)
  announcer.remove()
  for (const pod of pods) {
    closing.keep(follow(pod), stream => stream.close())
    await nextTurn()
  }

  let aliases = 0
  return async () => {
    // Twenty services take turns, so that no two changes reach a caller as one set.
    const flip = await costOf(flips, async i => {
      const [pod, isReady] = [pods[i % 20]!, Math.floor(i / 20) % 2 === 1]
      pod.setReady(isReady)
      await until(pod.node, () => (pod.status() === 'passing') === isReady)
    })
    const replacement = await costOf(replacements, async i => {
      const pod = await startPod(i)
      follow(pod).close()
      pod.remove()
      await until(pod.node, () => pod.status() === undefined)
    })
    // Every sidecar learns the new address, so this one grows with the pods.
    const service = await costOf(1, async () => {
      const name = `alias-${aliases++}`
      addService('shop', name, { selector: { app: 'app-0' } })
      await eventually(() => tables.clusterIp('shop', name).value?.ports.length === 1)
      await delay(2 * coalesceMs)
    })
    return { 'readiness change': flip, 'pod added and removed': replacement, 'new Service': service }
  }
}

async function serveRounds(size: number): Promise<void> {
  const closing = new Closing()
  const measure = await prepare(size, closing)
  process.on('message', () => void measure().then(costs => process.send!(costs))).once('disconnect', () => void closing.close())
  // The first round only warms up.
  process.send!(await measure())
}

async function compare(): Promise<void> {
  const children = new Map([small, large].map(size => [size, fork(import.meta.filename, [String(size)])]))
  for (const [size, child] of children)
    child.once('exit', (code, signal) => {
      if (code === 0) return
      console.error(`The measurement of ${size} pods ended with ${signal ?? code}.`)
      process.exit(1)
    })
  await Promise.all(Array.from(children.values(), child => once(child, 'message')))
  const results = new Map([small, large].map(size => [size, [] as Record<string, Cost>[]]))
  for (let round = 0; round < rounds; round += 1) {
    for (const [size, child] of children) {
      child.send('round')
      results.get(size)!.push((await once(child, 'message'))[0] as Record<string, Cost>)
    }
  }
  for (const child of children.values()) child.disconnect()
  for (const change of Object.keys(results.get(small)![0]!)) {
    const costs = (size: number) => results.get(size)!.map(each => each[change]!)
    const median = (size: number) => costs(size).sort((a, b) => a['CPU ms'] - b['CPU ms'])[rounds >> 1]!
    const ratios = costs(large)
      .map((each, i) => each['CPU ms'] / costs(small)[i]!['CPU ms'])
      .sort((a, b) => a - b)
    console.log(`${change}: CPU ratio ${ratios[rounds >> 1]!.toFixed(2)} (${ratios[0]!.toFixed(2)}-${ratios.at(-1)!.toFixed(2)})`)
    console.table({ [`${small} pods`]: median(small), [`${large} pods`]: median(large) })
  }
}

await (process.send ? serveRounds(Number(process.argv[2])) : compare())
