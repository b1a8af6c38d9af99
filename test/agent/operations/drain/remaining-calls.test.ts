// A drain must not look idle while calls arrive without a sidecar of the drained service.
import t from 'tap'
import { remainingCalls } from '../../../../src/agent/operations/drain/remaining-calls.ts'
import { HeardProxies, proxyKey } from '../../../../src/wire/proxies/traffic-report.ts'
import { World } from '../../mesh/snapshots/world.ts'

let world: World
t.beforeEach(async () => void (world = await World.open()))
t.afterEach(() => world.close())

const counts = (requests: number) => ({ requests, errors: 0, clientErrors: 0, connections: 0, failedConnections: 0, buckets: [] })
const idle = { process: 'p', windowMs: 10_000, validMs: 0, certificateMs: null, boundsMs: [], denied: 0, deniedCallers: [] }

function remaining(services: string[] | undefined, reported: Record<string, object> = {}): string[] {
  const reports = Object.entries(reported).map(([id, calls]) => ({
    proxy: proxyKey('n1', id),
    ageMs: 0,
    report: { ...idle, inbound: counts(0), upstreams: [], ...calls },
  }))
  const heard = [HeardProxies.parse({ complete: true, reports, following: [], signed: [] })]
  const scene = { tables: world.tables, datacenter: 'dc1', peerings: [], silentMs: () => 0, heard, silentServers: [], nowMs: 0 }
  return remainingCalls({ peer: '', services }, scene, () => true).Calls.map(each => `${each.Service} ${each.Rate} ${each.Reason}`)
}

t.test("an edge gateway's clients still need the cluster, wherever their calls go", async t => {
  await world.service({ service: 'edge', kind: 'ingress-gateway' })
  const edge = { upstreams: [{ service: 'api', peer: 'west', ...counts(50) }] }
  t.strictSame(remaining(undefined, { edge }), ['edge 5 edge'])
  t.strictSame(remaining(['api'], { edge }), [], 'a drain of one service leaves the gateway in place')
  t.strictSame(remaining(undefined, { edge: {} }), [], 'a gateway without calls is idle')
})

t.test('a terminating gateway counts for the services that it links', async t => {
  await world.service({ service: 'exit', kind: 'terminating-gateway' })
  await world.service({ service: 'db' })
  await world.entry({ kind: 'terminating-gateway', name: 'exit', services: [{ name: 'db' }] })
  const exit = { callers: [{ service: 'web', peer: '', receivedBytes: 0, sentBytes: 0, ...counts(20) }] }
  t.strictSame(remaining(['db'], { exit }), ['exit 2 no-alternative'])
  t.strictSame(remaining(['api'], { exit }), [])
})

t.test('the calls of a native app cannot be measured', async t => {
  await world.service({ service: 'api', connect: { native: true } })
  t.strictSame(remaining(undefined), ['api 0 unmeasured'])
  t.strictSame(remaining(['db']), [])
})
