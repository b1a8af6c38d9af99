// The headers of traces, and the settings for Envoy's tracers.
import t from 'tap'
import { parseTraceparent, readB3 } from '../../../src/mesh/telemetry/trace-context.ts'
import { Tracing, tracingOf } from '../../../src/mesh/config/tracing-settings.ts'
import * as fc from '../../support/fast-check.ts'

const runs = { numRuns: process.env['ISTHMUS_DEEP'] ? 100_000 : 500 }
const [traceId, spanId] = ['ab'.repeat(16), 'cd'.repeat(8)]
const valid = `00-${traceId}-${spanId}-01`
const address = { socket_address: { address: '127.0.0.1', port_value: 9 } }
const cluster = { name: 'c', loadAssignment: { endpoints: [{ lb_endpoints: [{ endpoint: { address } }] }] } }
const envoy = (name: string, typedConfig: unknown, more = {}) => ({
  envoy_tracing_json: JSON.stringify({ http: { name: `envoy.tracers.${name}`, typedConfig } }),
  envoy_extra_static_clusters_json: `{"name":"other"},${JSON.stringify(cluster)}`,
  ...more,
})

t.test('traceparent and B3 are read by their specifications', async t => {
  t.same(parseTraceparent(`cc-${traceId}-${spanId}-0a-later`), { traceId, spanId, isSampled: false, isRandom: true })
  const zeros = [valid.replaceAll('ab', '00'), valid.replaceAll('cd', '00')]
  for (const each of [...zeros, `${valid}-`, `${valid},${valid}`, valid.toUpperCase(), valid.replace('00', 'ff')])
    t.equal(parseTraceparent(each), undefined, each)
  const b3 = (headers: Record<string, string>) => readB3(new Map(Object.entries(headers)))
  t.same(b3({ b3: `${spanId}-${spanId}-d-${spanId}` }), { traceId: spanId, spanId, isSampled: true })
  t.same(b3({ 'x-b3-traceid': traceId, 'x-b3-spanid': spanId }), { traceId, spanId, isSampled: undefined })
  t.same(b3({ 'x-b3-sampled': 'false' })?.isSampled, false, 'a B3 sampling flag is read without IDs')
  t.same(b3({}), undefined, 'a request without B3 headers has no trace')
})

t.test('a damaged header gives valid ids or none', async t => {
  const holds = (at: number, cut: number, text: string) => {
    const value = valid.slice(0, at) + text + valid.slice(at + cut)
    const found = [parseTraceparent(value), readB3(new Map([['b3', value.slice(3).replace(/01$/, '1')]]))]
    return found.every(each => each === undefined || /^(?:[0-9a-f]{16}){1,2} [0-9a-f]{16}$/.test(`${each.traceId} ${each.spanId}`))
  }
  await t.resolves(fc.assert(fc.property(fc.nat(55), fc.nat(17), fc.string({ unit: 'binary-ascii', maxLength: 3 }), holds), runs))
})

t.test('zipkin and OTLP are understood, other tracers are refused by name', async t => {
  const url = 'http://127.0.0.1:9'
  const zipkin = (more = {}) => tracingOf(envoy('zipkin', { collector_cluster: 'c' }, more)).tracing
  t.same(zipkin(), { protocol: 'zipkin', url: `${url}/api/v2/spans`, percent: 0 })
  const listeners = ['{}', '{"random_sampling":{}}', '{"randomSampling":{"value":0.1}}']
  t.same(
    listeners.map(each => zipkin({ envoy_listener_tracing_json: each })?.percent),
    [100, 0, 0.1],
  )
  t.same(zipkin({ isthmus_trace_percent: '5' })?.percent, 5, 'isthmus_trace_percent sets the sampling rate')
  t.same(zipkin({ isthmus_trace_endpoint: '' }), undefined, 'an empty endpoint turns tracing off')
  t.same(tracingOf(envoy('opentelemetry', { grpc_service: { envoy_grpc: { cluster_name: 'c' } }, service_name: 's' })).tracing, {
    protocol: 'otlp-grpc',
    url: `${url}/`,
    percent: 0,
    serviceName: 's',
  })
  t.equal(
    tracingOf(envoy('opentelemetry', { http_service: { http_uri: { cluster: 'c', uri: 'otel:4318/in' } } })).tracing?.url,
    `${url}/in`,
  )
  t.same(tracingOf({ isthmus_trace_endpoint: url }).tracing, { protocol: 'otlp-http', url: `${url}/v1/traces`, percent: 1 })
  t.match(tracingOf(envoy('datadog', {})).problem, /^envoy_tracing_json is refused.*"envoy.tracers.datadog" is not served/)
  t.match(tracingOf(envoy('zipkin', { collector_cluster: 'other' })).problem, /give the cluster "other" an address/)
  t.match(tracingOf({ isthmus_trace_endpoint: 'localhost:4318' }).problem, /such as http/)
  t.match(tracingOf({ isthmus_trace_endpoint: 'http://u:p@127.0.0.1' }).problem, /remove user and password$/)
  t.match(tracingOf({ isthmus_trace_percent: 101 }).problem, /from 0 to 100/)
})

t.test('any settings are valid, or refused with their key', async t => {
  const any = fc.oneof(fc.constant('c'), fc.jsonValue({ maxDepth: 2 }))
  const settings = fc.record({
    collector_cluster: any,
    collector_endpoint: any,
    http_service: fc.record({ http_uri: fc.record({ cluster: any, uri: any }) }),
  })
  const keys = fc.constantFrom(
    'envoy_tracing_json',
    'envoy_listener_tracing_json',
    'envoy_extra_static_clusters_json',
    'isthmus_trace_percent',
  )
  const holds = (name: string, typed: unknown, more: object) => {
    const { tracing, problem } = tracingOf(envoy(name, typed, more))
    return tracing
      ? new URL(Tracing.parse(tracing).url).host === '127.0.0.1:9'
      : problem === undefined || /^\w+ is refused[ -~]+$/.test(problem)
  }
  const more = fc.dictionary(keys, fc.oneof(any, fc.json({ maxDepth: 2 })), { maxKeys: 1 })
  await t.resolves(fc.assert(fc.property(fc.constantFrom('zipkin', 'opentelemetry'), settings, more, holds), runs))
})
