// `npm run bench:kubernetes`: what one readiness change costs a server with 200 and with 2,000 pods, from the watch event to the stored check. Each service has
// ten pods and a Service. The API server is a stand-in in this process, so its CPU is included. The sizes take turns, and the median round counts.
import { Closing } from '../src/lib/closing.ts'
import { startScene } from '../test/kubernetes/scene.ts'
import { eventually } from '../test/support/until.ts'

const [rounds, changes] = [5, 1000]

async function measure(size: number): Promise<Record<string, number>> {
  const closing = new Closing()
  const { api, parts, addPod, addService } = await startScene({ teardown: close => closing.keep(undefined, close) })
  const { tables } = parts
  const pods = Array.from({ length: size }, (_, i) => addPod('shop', `app-${i % (size / 10)}`))
  for (let i = 0; i < size / 10; i += 1) addService('shop', `app-${i}`)
  for (let i = 0; i < size; i += 20) await Promise.all(pods.slice(i, i + 20).map(each => each.register()))
  for (const each of pods) each.setReady(true)
  await eventually(() => pods.every(each => each.status() === 'passing') && tables.clusterIps().value.length === size / 10)
  for (const { node } of pods) parts.proxyNodes.heard(node)

  const before = { cpu: process.cpuUsage(), ms: performance.now(), writes: tables.revision, requests: api.requests.length }
  for (let i = 0; i < changes; i += 1) {
    const pod = pods[((i >> 1) * 7) % size]!
    const { topics, index } = tables.checksOfNode(pod.node)
    pod.setReady(i % 2 === 1)
    await tables.waitFor(topics, index, 60_000)
    if ((pod.status() === 'passing') !== (i % 2 === 1)) throw new Error(`${pod.name} did not follow its readiness`)
  }
  const { user, system } = process.cpuUsage(before.cpu)
  const totals = {
    'CPU ms': (user + system) / 1000,
    'latency ms': performance.now() - before.ms,
    'store writes': tables.revision - before.writes,
    'API requests': api.requests.length - before.requests,
  }
  await closing.close()
  return Object.fromEntries(Object.entries(totals).map(([name, total]) => [name, Number((total / changes).toFixed(2))]))
}

await measure(200)
const results = new Map([200, 2000].map(size => [size, [] as Record<string, number>[]]))
for (let round = 0; round < rounds; round += 1) for (const [size, all] of results) all.push(await measure(size))
console.table(
  Object.fromEntries([...results].map(([size, all]) => [`${size} pods`, all.sort((a, b) => a['CPU ms']! - b['CPU ms']!)[rounds >> 1]])),
)
