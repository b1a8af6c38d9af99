// From the plan of a proxy and the rows of a summary to the sentences of problems and logs. No sockets.
import t from 'tap'
import { problemsOf } from '../../../../src/agent/operations/diagnostics/problems.ts'
import { RateSum } from '../../../../src/agent/mesh/traffic/rate-sum.ts'
import { TargetSum } from '../../../../src/agent/mesh/traffic/target-sum.ts'
import type { ServiceRows } from '../../../../src/agent/mesh/traffic/traffic-rows.ts'
import { createLogger, parseLogLine, type LogLine } from '../../../../src/lib/log.ts'
import { explainFailures, publicFailure } from '../../../../src/mesh/explain/explain-failures.ts'
import { compile, resourceKey, type SidecarPlan, type UpstreamPlan } from '../../../../src/mesh/plan/plan.ts'
import { Self, UpstreamResource, type Endpoints, type Resource } from '../../../../src/mesh/snapshot/snapshot.ts'
import { ProxyMetrics } from '../../../../src/proxy/telemetry/metrics.ts'
import { EndpointLog, endpointLogLimits } from '../../../../src/proxy/upstream/endpoint-log.ts'
import { unreachedCause } from '../../../../src/proxy/upstream/unreached-cause.ts'
import { UpstreamLimits } from '../../../../src/proxy/upstream/upstream-limits.ts'
import type { UpstreamCounts } from '../../../../src/wire/proxies/traffic-report.ts'

const at = (port: number) => ({ id: String(port), address: '127.0.0.1', port, weight: 1, healthy: true })

function planOf(endpoints: Endpoints, more: Partial<UpstreamResource> = {}): UpstreamPlan {
  const names = { proxyId: 'p', service: 'web', serviceId: 'web', datacenter: 'dc1', trustDomain: 'a.consul', spiffeId: '' }
  const self = Self.parse({ ...names, kind: 'sidecar', protocol: 'http', listen: at(1), defaultAction: 'deny' })
  const upstream = { service: 'api', peer: '', protocol: 'http', sni: 'api.default.dc1.internal.a.consul', spiffeIds: [], endpoints: 'api' }
  const resources = [
    { kind: 'self', name: 'p', version: '1', value: self },
    { kind: 'upstream', name: 'api', version: '1', value: UpstreamResource.parse({ ...upstream, ...more }) },
    { kind: 'endpoints', name: 'api', version: '1', value: { endpoints: [] } },
  ] as Resource[]
  const plan = (compile(new Map(resources.map(each => [resourceKey(each), each]))) as SidecarPlan).upstreams.get('api')!
  const picker = { size: endpoints.endpoints.length, pick: () => endpoints.endpoints[0] }
  return { ...plan, ...endpoints, keyed: undefined, picker, problem: undefined }
}

function rowsOf(service: string, kind: 'sidecar' | 'mesh-gateway', given: Partial<UpstreamCounts>): ServiceRows {
  const none = { requests: 0, errors: 0, clientErrors: 0, connections: 0, failedConnections: 0, buckets: [] }
  const counts = { service: 'api', peer: 'west', ...none, ...given }
  const [sum, targets, idle] = [new RateSum(), new TargetSum(), new RateSum()]
  sum.add(counts, { windowMs: 11_000, boundsMs: [] })
  targets.add(counts, { windowMs: 11_000, boundsMs: [] })
  const upstreams = [{ service: 'api', peer: 'west', ...sum.rates }]
  const proxies = { proxies: 1, proxiesUp: 1, proxiesReporting: 1, certificateSeconds: null }
  const flags = { isRefused: false, isAgentLost: false, isAppDown: false }
  return {
    traffic: { service, kind, ...proxies, ...idle.rates, denied: 0, deniedCallers: [], upstreams },
    proxies: [{ proxyId: service, node: 'n1', service, kind, state: 'up', ...flags, workers: 1, certificateSeconds: null }],
    failures: { inbound: idle.failures, upstreams: new Map([['api@west', { ...sum.failures, targets, explained: undefined }]]) },
    closed: [],
    withPermissions: new Set(),
    isEdge: false,
    usage: [],
    redirects: new Map(),
  }
}

const textsForWeb = (...services: ServiceRows[]) =>
  problemsOf({ services, peers: [] }, { lacksGateway: false }, [])
    .filter(each => each.service === 'web')
    .map(each => each.text)

function logged() {
  const lines: LogLine[] = []
  return { lines, logger: createLogger({ stream: { write: (line: string) => void lines.push(parseLogLine(line)!) } }) }
}

const target = { service: 'api', peer: 'west' }

t.test('a failure behind the local gateway is not blamed on the hosts of the service', t => {
  const failure = { ok: false, reason: 'timeout', reset: 'connection timeout', wasAccepted: true } as const
  const plan = planOf({ endpoints: [at(8443)], behind: ['192.0.2.1:8443'] }, { peer: 'west' })
  const cause = unreachedCause(plan, { endpoint: at(8443), failure })
  const web = (detail: string) => rowsOf('web', 'sidecar', { requests: 5, errors: 5, cause: { ...cause, detail, target, count: 5 } })
  const fail = '100% of the calls from web to api@west fail: the local mesh gateway'
  const unsure = `${fail} accepts connections, but it does not reach the remote gateway, or that one reaches no sidecar (endpoint-unreachable, own gateway`
  t.same(textsForWeb(web(cause.detail)), [`${unsure} 127.0.0.1:8443: timeout).`])
  t.same(textsForWeb(web(publicFailure(cause).detail)), [`${unsure}).`], 'for a token that may not see addresses')
  t.same(textsForWeb(web(cause.detail), rowsOf('gateway', 'mesh-gateway', { failedConnections: 2 })), [
    `${fail} cannot reach the gateways of peer west.`,
  ])
  t.match(textsForWeb(web(cause.detail), rowsOf('gateway', 'mesh-gateway', { failedConnections: 2, connections: 2 })), [unsure])
  t.end()
})

t.test('an empty subset is told from a service without instances', t => {
  const said = (more = {}) => explainFailures(unreachedCause(planOf({ endpoints: [] }, more), undefined)).cause
  t.equal(said(), 'the service has no instance in the mesh (no-endpoint)')
  t.equal(said({ sni: 'v2.api.default.dc1.internal.a.consul' }), 'no instance in the mesh matches the subset (no-endpoint, subset v2)')
  t.end()
})

t.test('all calls are 100%, however their rate is rounded', t => {
  const denied = (count: number) => textsForWeb(rowsOf('web', 'sidecar', { requests: 6, deniedBy: [{ ...target, count }] }))
  t.same(denied(6), ['100% of the calls from web to api@west are denied, by the intentions of peer west.'])
  t.match(denied(3), [/^50% /])
  t.end()
})

t.test('an endpoint that cannot be reached is a problem while the others take the calls', t => {
  t.same(textsForWeb(rowsOf('web', 'sidecar', { requests: 50, failedConnections: 1 })), [
    'web cannot connect to some endpoints of api@west; its calls go to the others.',
  ])
  t.end()
})

t.test('an ejection is logged with upstream, endpoint and cause', t => {
  const { lines, logger } = logged()
  const limits = new UpstreamLimits(planOf({ endpoints: [at(1), at(2), at(3)] }), new ProxyMetrics('web'), logger)
  for (let i = 0; i < 20; i += 1) limits.ended({ endpoint: at(1), connection: undefined, hash: undefined, respondedMs: 0 }, 'unavailable')
  limits.failed(at(2), true, 'timeout')
  limits.unreached(at(3), true)
  t.same(
    lines.map(({ fields }) => fields),
    [
      { upstream: 'api', endpoint: '127.0.0.1:1', cause: 'responses' },
      { upstream: 'api', endpoint: '127.0.0.1:2', cause: 'unreachable', detail: 'timeout' },
      { upstream: 'api', endpoint: '127.0.0.1:3', cause: 'app-unreached' },
    ],
  )
  t.end()
})

t.test('the lines about endpoints are limited, for one and for all', t => {
  const { lines, logger } = logged()
  const { everyMs, linesPerInterval } = endpointLogLimits
  const log = new EndpointLog(logger)
  const warn = (endpoint: string, nowMs: number) => log.warn({ upstream: 'api', endpoint, cause: 'unreachable' }, 'ejected', nowMs)
  for (const nowMs of [0, everyMs - 1, everyMs]) warn('a', nowMs)
  t.equal(lines.length, 2)
  for (let i = 0; i < 2 * linesPerInterval; i += 1) warn(String(i), 2 * everyMs)
  t.equal(lines.length, 2 + linesPerInterval)
  t.end()
})

t.test('a proxy without file descriptors does not blame what it dials', t => {
  t.match(explainFailures({ reason: 'app-unreachable', detail: 'EMFILE' }), {
    cause: /^the proxy has no file descriptor left/,
    advice: /LimitNOFILE/,
  })
  t.end()
})

t.test('a certificate that fails verification is not blamed on the network', async t => {
  t.match(explainFailures({ reason: 'endpoint-unreachable', detail: '127.0.0.1:1: UNABLE_TO_GET_ISSUER_CERT_LOCALLY' }), {
    advice: /CAFile/,
  })
})
