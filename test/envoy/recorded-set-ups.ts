// The set-ups of test/golden/envoy/set-ups.json, each a change to the one before: dc1 with web calls dc2 with api and db.
// No check names a port of the recordings, so none is dialled.
import { readFile, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import type { Test } from 'tap'
import { startHost, type EnvoyHost } from './envoy.ts'
import type { Request } from './recorded-decisions.ts'

export interface SetUp {
  /** Begins with its number in the recordings. */
  name: string
  build(): Promise<void>
  /** Those on which the sidecar of api decides, in place of one for `/`. */
  requests?: Request[]
}

const Address = '127.0.0.1'
const Issuer = 'https://iss'
const key = { kty: 'EC', x: 'hZb4HATEUICiic4g8H-ixFgWAn-COfTK-iV0kWT9YHw', y: 'IXiIUUhZQGjPZV5q9zltQ8XO_6e9vw97S6413k0nf4Y' }
const jwks = JSON.stringify({ keys: [{ ...key, crv: 'P-256', kid: 'k1', alg: 'ES256', use: 'sig' }] })

const byHeader = { hp: { Present: true }, he: { Exact: 'v1' }, hpre: { Prefix: 'ab' }, hsuf: { Suffix: 'yz' }, hre: { Regex: 'a+' } }
const inverted = { hinv: { Exact: 'no', Invert: true }, hnp: { Present: true, Invert: true } }
const headerNames = ['x-present', 'x-e', 'x-p', 'x-s', 'x-r', 'x-i', 'x-np']
const headerRules = Object.entries({ ...byHeader, ...inverted }).map(([path, match], i) => ({
  PathPrefix: `/${path}`,
  Header: [{ Name: headerNames[i]!, ...match }],
}))
const permissions = [
  { Action: 'deny', HTTP: { PathPrefix: '/admin' } },
  ...[{ PathExact: '/exact', Methods: ['GET', 'POST'] }, { PathRegex: '/re/[0-9]+' }, ...headerRules].map(HTTP => ({
    Action: 'allow',
    HTTP,
  })),
]
const permissionRequests: Request[] = [
  ...['/', '/admin', '/exact', '/exact/', '/EXACT', '/re/12', '/re/12a'].map(path => ({ path })),
  ...['POST', 'PUT'].map(method => ({ path: '/exact', method })),
  ...headerRules.flatMap(({ PathPrefix: path, Header }) => [
    { path },
    ...['v1', 'abyz', 'aa', 'no'].map(value => ({ path, headers: { [Header[0]!.Name]: value } })),
  ]),
]
const tokenRequests: Request[] = ['/', '/admin', '/open'].flatMap(path => [
  { path },
  ...['admin', 'user', ['admin']].map(role => ({ path, claims: { iss: Issuer, perms: { role } } })),
])

const chainEntries = [
  { Kind: 'proxy-defaults', Name: 'global', Config: { protocol: 'http' } },
  { Kind: 'service-defaults', Name: 'web', Protocol: 'tcp' },
  { Kind: 'service-resolver', Name: 'redir', Redirect: { Service: 'api', Peer: 'cluster-two' } },
  {
    Kind: 'service-resolver',
    Name: 'fo',
    DefaultSubset: 'v1',
    Subsets: { v1: { Filter: 'Service.Meta.version == v1' }, v2: { Filter: 'Service.Meta.version == v2' } },
    Failover: { v1: { Targets: [{ Service: 'api', Peer: 'cluster-two' }, { Service: 'other' }] }, v2: { Service: 'other2' } },
    ConnectTimeout: '3s',
    RequestTimeout: '9s',
    LoadBalancer: {
      Policy: 'ring_hash',
      RingHashConfig: { MinimumRingSize: 64, MaximumRingSize: 512 },
      HashPolicies: [
        { Field: 'header', FieldValue: 'x-user', Terminal: true },
        { Field: 'cookie', FieldValue: 'sid', CookieConfig: { TTL: '30s', Path: '/' } },
        { SourceIP: true },
      ],
    },
  },
  {
    Kind: 'service-splitter',
    Name: 'sp',
    Splits: [
      { Weight: 33.33, Service: 'fo', ServiceSubset: 'v1', RequestHeaders: { Set: { 'x-split': 'a' } } },
      { Weight: 33.33, Service: 'redir' },
      { Weight: 33.34, Service: 'other' },
    ],
  },
  {
    Kind: 'service-router',
    Name: 'rt',
    Routes: [
      {
        Match: {
          HTTP: { PathPrefix: '/v2', Header: [{ Name: 'x-d', Exact: '1' }], QueryParam: [{ Name: 'q', Present: true }], Methods: ['GET'] },
        },
        Destination: {
          Service: 'sp',
          PrefixRewrite: '/',
          RequestTimeout: '7s',
          IdleTimeout: '1m',
          NumRetries: 3,
          RetryOnConnectFailure: true,
          RetryOn: ['5xx'],
          RetryOnStatusCodes: [503, 504],
          RequestHeaders: { Add: { 'x-a': '1' }, Set: { 'x-s': '2' }, Remove: ['x-r'] },
          ResponseHeaders: { Set: { 'x-resp': '3' } },
        },
      },
      { Match: { HTTP: { PathExact: '/exact' } }, Destination: { Service: 'fo', ServiceSubset: 'v2' } },
    ],
  },
]

/** `port` turns a port of the recordings into the one to register. */
export async function startSetUps(t: Test, port = (recorded: number) => recorded) {
  const [dc1, dc2] = await Promise.all([startHost(t, 'dc1'), startHost(t, 'dc2')])
  const write = async ({ cluster }: EnvoyHost, ...entries: object[]) => {
    for (const entry of entries) await cluster.api('PUT', '/v1/config', entry)
  }
  const register = async ({ cluster }: EnvoyHost, service: object) =>
    void (await cluster.api('PUT', '/v1/agent/service/register', { Address, ...service }))
  const sidecar = async (host: EnvoyHost, Name: string, app: number, own: number, more: object = {}) => {
    await register(host, { Name, Port: port(app) })
    const Proxy = { DestinationServiceName: Name, DestinationServiceID: Name, LocalServicePort: port(app), ...more }
    await register(host, { Name: `${Name}-sidecar`, Kind: 'connect-proxy', Port: port(own), Proxy })
  }
  const upstream = (DestinationName: string, at: number, more = {}) => ({ DestinationName, LocalBindPort: port(at), ...more })
  const far = { DestinationPeer: 'cluster-two' }
  const web = (more = {}) =>
    sidecar(dc1, 'web', 22115, 22120, {
      Upstreams: [upstream('api', 22111, { ...far, ...more }), upstream('db', 22112, { ...far, ...more })],
    })
  /** `ends`: it ends the TLS of every HTTP export, as Consul's does. */
  const gateway = (wan: number, ends = true) =>
    register(dc2, {
      ID: 'mgw-dc2',
      Name: 'mesh-gateway',
      Kind: 'mesh-gateway',
      Port: port(22260),
      TaggedAddresses: { wan: { Address, Port: port(wan) } },
      Proxy: { Config: { isthmus_terminate_http: ends } },
    })
  const defaults = (Name: string, members: object) => ({ Kind: 'service-defaults', Name, ...members })
  const exported = (...names: string[]) => ({
    Kind: 'exported-services',
    Name: 'default',
    Services: names.map(Name => ({ Name, Consumers: [{ Peer: 'cluster-one' }] })),
  })
  const fromWeb = (Name: string, members: object = { Action: 'allow' }, ...others: object[]) => ({
    Kind: 'service-intentions',
    Name,
    Sources: [{ Name: 'web', Peer: 'cluster-one', ...members }, ...others],
  })

  const setUps: SetUp[] = [
    {
      name: '01 no intentions',
      async build() {
        const token = await dc2.cluster.api('POST', '/v1/peering/token', { PeerName: 'cluster-one' })
        await dc1.cluster.api('POST', '/v1/peering/establish', { PeerName: 'cluster-two', ...(token.json as object) })
        await write(dc2, defaults('api', { Protocol: 'http' }), exported('api', 'db'))
        await Promise.all([sidecar(dc2, 'api', 22211, 22220), sidecar(dc2, 'db', 22212, 22221), gateway(22260, false), web()])
        await register(dc1, { ID: 'mgw-dc1', Name: 'mesh-gateway', Kind: 'mesh-gateway', Port: port(22160) })
      },
    },
    {
      name: '02 web of the peer is denied',
      async build() {
        await gateway(22260)
        await write(dc2, fromWeb('api', { Action: 'deny' }), fromWeb('db', { Action: 'deny' }))
      },
    },
    {
      name: '03 web of the peer is allowed, and two proxies are dialled at other ports than they bind',
      async build() {
        await write(dc2, fromWeb('api'), fromWeb('db'))
        await Promise.all([gateway(22261), sidecar(dc2, 'api', 22211, 22222, { Config: { bind_port: port(22220) } })])
      },
    },
    { name: '04 upstreams through the local gateway', build: () => web({ MeshGateway: { Mode: 'local' } }) },
    {
      name: '05 the default denies',
      async build() {
        const file = join(dc2.cluster.directory, 'agent.json')
        await writeFile(file, JSON.stringify({ ...JSON.parse(await readFile(file, 'utf8')), default_intention_policy: 'deny' }))
        await dc2.cluster.restartAgent()
      },
    },
    { name: '06 permissions', build: () => write(dc2, fromWeb('api', { Permissions: permissions })), requests: permissionRequests },
    {
      name: '07 HTTP/2',
      async build() {
        await write(dc2, fromWeb('api'), defaults('api', { Protocol: 'http2' }))
        await web()
      },
    },
    {
      name: '08 redirect, failover, splitter and router',
      async build() {
        await write(dc2, defaults('api', { Protocol: 'http' }))
        await Promise.all([gateway(22260), write(dc1, ...chainEntries)])
        const local = Object.entries({ redir: 22113, fo: 22114, sp: 22116, rt: 22117 }).map(([name, at]) => upstream(name, at))
        await sidecar(dc1, 'web', 22115, 22120, { Upstreams: [upstream('api', 22111, far), ...local] })
      },
    },
    {
      name: '09 a transparent proxy with exposed paths',
      async build() {
        await write(dc2, defaults('apih2', { Protocol: 'http2' }), exported('api', 'db', 'apih2'))
        await sidecar(dc2, 'apih2', 22213, 22223)
        const Paths = [
          { Path: '/metrics', ListenerPort: port(22119), LocalPathPort: port(22115) },
          { Path: '/m2', ListenerPort: port(22109), LocalPathPort: port(22110), Protocol: 'http2' },
        ]
        const TransparentProxy = { OutboundListenerPort: port(22118) }
        await sidecar(dc1, 'tp', 22115, 22121, { Mode: 'transparent', TransparentProxy, Expose: { Checks: true, Paths } })
        const check = { Name: 'health', ServiceID: 'tp', HTTP: `http://${Address}:${dc1.cluster.ports.http}/health`, Interval: '1h' }
        await dc1.cluster.api('PUT', '/v1/agent/check/register', check)
      },
    },
    {
      name: '10 JWTs',
      async build() {
        const JSONWebKeySet = { Local: { JWKS: Buffer.from(jwks).toString('base64') } }
        const asAdmin = { Providers: [{ Name: 'okta', VerifyClaims: [{ Path: ['perms', 'role'], Value: 'admin' }] }] }
        const Permissions = [
          { Action: 'allow', HTTP: { PathPrefix: '/admin' }, JWT: asAdmin },
          { Action: 'allow', HTTP: { PathPrefix: '/open' } },
        ]
        await write(dc2, { Kind: 'jwt-provider', Name: 'okta', Issuer, Audiences: ['api'], JSONWebKeySet })
        await write(dc2, { ...fromWeb('api', { Permissions }), JWT: { Providers: [{ Name: 'okta' }] } })
      },
      requests: tokenRequests,
    },
    {
      name: '11 limits',
      async build() {
        const timeouts = { LocalConnectTimeoutMs: 2500, LocalRequestTimeoutMs: 1500 }
        const api = { Protocol: 'http', MaxInboundConnections: 1, BalanceInboundConnections: 'exact_balance', ...timeouts }
        await write(dc2, fromWeb('api'), defaults('api', api), defaults('db', { MaxInboundConnections: 1 }))
      },
    },
    {
      name: '12 a local service and one of the peer are allowed',
      build: () =>
        write(
          dc2,
          defaults('api', { Protocol: 'http' }),
          defaults('db', {}),
          fromWeb('api', undefined, { Name: 'local1', Action: 'allow' }),
        ),
    },
    {
      name: '13 a router of the exporter',
      async build() {
        const RequestHeaders = { Set: { 'x-via': 'exporter-router' } }
        const Destination = { PrefixRewrite: '/', RequestTimeout: '3s', NumRetries: 1, RetryOnStatusCodes: [503], RequestHeaders }
        await write(dc2, { Kind: 'service-router', Name: 'api', Routes: [{ Match: { HTTP: { PathPrefix: '/v2' } }, Destination }] })
      },
    },
  ]
  return { dc1, dc2, setUps, hostOf: (proxy: string) => (/^(?:web|tp)-|dc1$/.test(proxy) ? dc1 : dc2) }
}
