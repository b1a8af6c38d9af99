// The same entries for an ingress and an API gateway in a real Consul with Envoys and here: each request must end alike, but for the named differences.
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import t, { type Test } from 'tap'
import { ask1, echo } from '../edge/scene.ts'
import { freePorts } from '../support/free-ports.ts'
import { ClusterProcess, until } from '../support/processes.ts'
import { consulBin, ConsulProcess } from './consul-process.ts'
import { envoyBin, EnvoyProcess } from './live/envoy-process.ts'

t.setTimeout(300_000)
const skip = !consulBin ? 'CONSUL_BIN is not set' : !envoyBin && 'there is no Envoy'

const to = (Name: string, more = {}) => ({ Services: [{ Name }], ...more })
const path = (Value: string, Match = 'prefix') => ({ Path: { Match, Value } })
const Parents = [{ Kind: 'api-gateway', Name: 'api-gateway' }]
const edits = { Add: { 'x-a': '1' }, Set: { 'x-b': '2' }, Remove: ['x-c'] }

function entries(ingress: number, api: number): object[] {
  const web = {
    Name: 'web',
    Hosts: ['shop.example.com', '*.shop.example.com'],
    RequestHeaders: edits,
    ResponseHeaders: { Set: { 'x-app': 'hidden' } },
  }
  const Rules = [
    to('web'),
    to('api', { Matches: [path('/api')], Filters: { URLRewrite: { Path: '/v2' }, Headers: [edits] } }),
    to('web', { Matches: [path('/api/web')] }),
    to('api', { Matches: [path('/exact', 'exact')], Filters: { URLRewrite: { Path: '/other' } } }),
    to('api', { Matches: [path('/n/[0-9]+', 'regex')] }),
    to('api', { Matches: [{ ...path('/m'), Method: 'DELETE' }] }),
    to('api', { Matches: [{ ...path('/'), Headers: [{ Match: 'prefix', Name: 'x-beta', Value: 'y' }] }] }),
    to('api', { Matches: [{ ...path('/'), Query: [{ Match: 'exact', Name: 'v', Value: '2' }] }] }),
  ]
  return [
    { Kind: 'proxy-defaults', Name: 'global', Config: { protocol: 'http' } },
    {
      Kind: 'service-intentions',
      Name: 'web',
      Sources: [{ Name: 'ingress-gateway', Permissions: [{ Action: 'deny', HTTP: { PathPrefix: '/admin' } }] }],
    },
    {
      Kind: 'ingress-gateway',
      Name: 'ingress-gateway',
      Listeners: [{ Port: ingress, Protocol: 'http', Services: [web, { Name: 'api' }] }],
    },
    { Kind: 'api-gateway', Name: 'api-gateway', Listeners: [{ Name: 'l', Port: api, Protocol: 'http', Hostname: '*.example.com' }] },
    { Kind: 'http-route', Name: 'shop', Parents, Hostnames: ['shop.example.com'], Rules },
    { Kind: 'http-route', Name: 'rest', Parents, Rules: [to('api', { Matches: [path('/public')] })] },
  ]
}

type Request = [gateway: 'ingress' | 'api', host: string, path: string, headers?: object, method?: string]
const edited = { 'x-a': '0', 'x-b': '0', 'x-c': '0' }
const shop = (...rest: [string, object?, string?]): Request => ['api', 'shop.example.com', ...rest]

const alike: Request[] = [
  ...[
    'shop.example.com',
    'SHOP.example.com',
    'shop.example.com:PORT',
    'a.shop.example.com',
    'example.com',
    'api.ingress.consul',
    'api.ingress.dc1.consul:PORT',
    'web.ingress.consul',
    'none.ingress.consul',
  ].map((host): Request => ['ingress', host, '/']),
  ['ingress', 'shop.example.com', '/a?b=c', edited, 'POST'],
  ['ingress', 'shop.example.com', '/admin'],
  ['ingress', 'api.ingress.consul', '/', { 'x-forwarded-client-cert': 'URI=spiffe://x/svc/admin' }],
  ...[
    '/',
    '/api',
    '/apiary',
    '/api/a?b=c',
    '/api/web/x',
    '/exact',
    '/exact?q',
    '/exact/',
    '/n/12',
    '/n/12x',
    '/m',
    '/?v=2',
    '/?v=3',
    '/public',
  ].map(each => shop(each)),
  shop('/api', edited),
  shop('/m', {}, 'DELETE'),
  shop('/', { 'x-beta': 'yes' }),
  shop('/?v=2', { 'x-beta': 'no' }),
  ['api', 'a.example.com', '/public/x'],
  ['api', 'a.b.example.com:PORT', '/public'],
  ['api', 'a.example.com', '/'],
  ['api', 'example.org', '/public'],
]

const differing: [why: string, request: Request, consul: RegExp, here: RegExp][] = [
  ['a balancer in front may have another port', ['api', 'shop.example.com:1', '/'], /^404/, /^web \//],
  ['dot segments are resolved before a rule is chosen', ['api', 'a.example.com', '/public/../admin'], /^api \/public\/\.\.\/admin/, /^404/],
  ['only the gateway knows how the client came', shop('/', { 'x-forwarded-proto': 'https' }), /proto https/, /proto http$/],
]

async function outcome(ports: Record<Request[0], number>, [gateway, host, target, headers, method]: Request): Promise<string> {
  const port = ports[gateway]
  const { status, seen, headers: response } = await ask1(port, host.replace('PORT', String(port)), target, headers, method)
  if (status !== 200) return String(status)
  const caller = /\/svc\/([\w-]+)$/.exec(String(seen.headers['x-forwarded-client-cert']))?.[1]
  const values = ['x-a', 'x-b', 'x-c'].map(name => String(seen.headers[name]).replace(', ', ','))
  return `${seen.app} ${seen.url} ${seen.method} from ${caller}, ${values.join(' ')}, ${String(response['x-app'])}, proto ${String(seen.headers['x-forwarded-proto'])}`
}

async function fill(t: Test, cluster: ClusterProcess | ConsulProcess) {
  const [ingress, api, ...free] = (await freePorts(6)) as [number, number, ...number[]]
  const sidecars: Record<string, number> = {}
  for (const Name of ['web', 'api']) {
    const app = createServer(echo(Name)).listen(0, '127.0.0.1')
    await once(app, 'listening')
    t.teardown(() => (app.closeAllConnections(), app.close()))
    const SidecarService = { Port: (sidecars[Name] = free.pop()!), Proxy: { Config: { bind_address: '127.0.0.1' } } }
    await cluster.api('PUT', '/v1/agent/service/register', { Name, Port: (app.address() as AddressInfo).port, Connect: { SidecarService } })
  }
  for (const entry of entries(ingress, api)) await cluster.api('PUT', '/v1/config', entry)
  return { ports: { ingress, api }, sidecars, health: { ingress: free.pop()!, api: free.pop()! } }
}

t.test('ingress and API gateways answer as those of Consul with Envoy', { skip }, async t => {
  const [consul, own] = await Promise.all([ConsulProcess.start('dc1'), ClusterProcess.startInsecure('dc1')])
  t.teardown(() => Promise.all([consul.stop(), own.stop()]))
  const [theirs, ours] = [await fill(t, consul), await fill(t, own)]
  const envoy = async (name: string, flags: string[], port: number) => {
    const started = await EnvoyProcess.start(consul, name, flags, async () => port)
    t.teardown(() => started.running.stop('SIGKILL'))
  }
  for (const name of ['web', 'api'])
    await Promise.all([envoy(name, ['-sidecar-for', name], theirs.sidecars[name]!), own.proxy(name, 'sidecar', '--for', name)])
  for (const kind of ['ingress', 'api'] as const) {
    const Name = `${kind}-gateway`
    await consul.api('PUT', '/v1/agent/service/register', { Kind: Name, Name, Address: '127.0.0.1', Port: theirs.health[kind] })
    await envoy(Name, ['-gateway', kind, '-proxy-id', Name], theirs.ports[kind])
    await own.proxy(Name, 'gateway', '--kind', kind, '--address', `127.0.0.1:${ours.health[kind]}`)
  }
  for (const { ports } of [theirs, ours])
    for (const request of [alike[0]!, alike[5]!, shop('/'), shop('/api')])
      await until('both apps answer', async () => /^(?:web|api) /.test(await outcome(ports, request)), 60_000, 200)

  for (const request of alike) t.equal(await outcome(ours.ports, request), await outcome(theirs.ports, request), JSON.stringify(request))
  for (const [why, request, ...expected] of differing)
    t.match([await outcome(theirs.ports, request), await outcome(ours.ports, request)], expected, why)
  const conditions = async (cluster: ClusterProcess | ConsulProcess, entry: string) => {
    const { Status } = (await cluster.api('GET', `/v1/config/${entry}`)).json as {
      Status: { Conditions: { LastTransitionTime: unknown }[] }
    }
    return Status.Conditions.map(each => JSON.stringify({ ...each, LastTransitionTime: null })).sort()
  }
  for (const entry of ['api-gateway/api-gateway', 'http-route/shop'])
    t.same(await conditions(own, entry), await conditions(consul, entry), entry)
})
