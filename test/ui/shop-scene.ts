// A cluster with ACLs and something for every page, including text that tries to be markup. The agent is started as a library.
import { silentLogger, startAgent } from '../../src/index.ts'
import { uiSettings } from './browser.ts'

export const rootToken = '6f1d2c3b-0000-4000-8000-5a5a5a5a5a5a'
export const hostile = `<img src=x onerror=alert(1)>"'&amp;%2F#?\u202Etxt.exe`
export const hostileShown = hostile.replace('\u202E', '‹U+202E›')

export const paymentIntentions = {
  Kind: 'service-intentions',
  Name: 'payments',
  Meta: { owner: 'money' },
  Sources: [
    {
      Name: 'checkout',
      Permissions: [
        {
          Action: 'allow',
          HTTP: { PathPrefix: '/charges', Methods: ['POST', 'TRACE'], Header: [{ Name: 'x-debug', Present: true, Invert: true }] },
        },
      ],
    },
    { Name: 'billing', Peer: 'west', Action: 'allow', Description: 'Monthly invoices' },
    { Name: '*', Action: 'deny', Description: hostile },
  ],
}

const entries = [
  { Kind: 'proxy-defaults', Name: 'global', Config: { protocol: 'http' } },
  { Kind: 'mesh', Peering: { PeerThroughMeshGateways: false } },
  {
    Kind: 'jwt-provider',
    Name: 'login',
    Meta: { 'isthmus-any-audience': 'true' },
    JSONWebKeySet: { Local: { JWKS: btoa('{"keys":[]}') } },
  },
  paymentIntentions,
  { Kind: 'service-intentions', Name: 'ledger', Sources: [{ Name: 'payments', Action: 'allow' }] },
  {
    Kind: 'exported-services',
    Name: 'default',
    Meta: { owner: 'platform' },
    Services: [{ Name: 'payments', Consumers: [{ Peer: 'west' }, { Peer: 'north' }] }],
  },
  {
    Kind: 'service-resolver',
    Name: 'catalog',
    Subsets: { v1: { Filter: 'v1 in Service.Tags' }, v2: { Filter: 'v2 in Service.Tags' } },
    Failover: { v1: { Targets: [{ Peer: 'west' }] } },
  },
  {
    Kind: 'service-splitter',
    Name: 'catalog',
    Splits: [
      { Weight: 90, ServiceSubset: 'v1' },
      { Weight: 10, ServiceSubset: 'v2', RequestHeaders: { Set: { 'x-canary': '1' } } },
    ],
  },
  {
    Kind: 'service-router',
    Name: 'catalog',
    Routes: [{ Match: { HTTP: { PathPrefix: '/search', Methods: ['GET'] } }, Destination: { Service: 'search', NumRetries: 2 } }],
  },
]

const upstreams: Record<string, string[]> = {
  web: ['checkout', 'catalog', 'payments'],
  checkout: ['payments'],
  payments: ['ledger', 'fraud@west'],
  ledger: [],
  catalog: [],
  search: [],
}

export async function startShop(settings: Record<string, unknown> = {}) {
  const flags = {
    ...uiSettings,
    datacenter: 'shop',
    node_name: 'server-1',
    bind_addr: '127.0.0.1',
    ports: { http: 0, https: 0, dns: -1, grpc: -1, grpc_tls: 0, server: 0 },
    acl: { enabled: true, default_policy: 'deny', tokens: { initial_management: rootToken } },
    ...settings,
  }
  const agent = await startAgent({ dev: true, env: {}, flags }, { logger: silentLogger() })
  const api = async <Answer = Record<string, unknown>>(method: string, path: string, body?: unknown, token = rootToken) => {
    const sent = body !== undefined && { body: typeof body === 'string' ? body : JSON.stringify(body) }
    const response = await fetch(agent.httpUrl + path, { method, headers: { 'X-Consul-Token': token }, ...sent })
    if (!response.ok) throw new Error(`${response.status} ${await response.text()}`)
    return (await response.json()) as Answer
  }
  const register = (Node: string, Service: { Service: string } & Record<string, unknown>, Status = 'passing', Output = '200 OK') =>
    api('PUT', '/v1/catalog/register', {
      Node,
      Address: '127.0.0.9',
      Service: { Port: 8080, ...Service },
      Check: { CheckID: Service.Service, Name: 'HTTP /health', ServiceID: Service.Service, Status, Output },
    })
  const tokenWith = async (Name: string, Rules: string) => {
    const { ID } = await api<{ ID: string }>('PUT', '/v1/acl/policy', { Name, Rules })
    return {
      policyId: ID,
      ...(await api<{ SecretID: string; AccessorID: string }>('PUT', '/v1/acl/token', { Description: Name, Policies: [{ ID }] })),
    }
  }
  for (const [i, [name, names]] of Object.entries(upstreams).entries()) {
    const Upstreams = names.map((each, at) => ({
      DestinationName: each.split('@')[0],
      DestinationPeer: each.split('@')[1],
      LocalBindPort: 9000 + at,
    }))
    await register(`app-${i % 3}`, { Service: name, Tags: ['v1'] })
    await register(`app-${i % 3}`, {
      Service: `${name}-sidecar-proxy`,
      Kind: 'connect-proxy',
      Proxy: { DestinationServiceName: name, Upstreams },
    })
  }
  await register('app-2', { Service: 'catalog', Tags: ['v2', 'canary'] }, 'critical', '503 Service Unavailable')
  await register('app-2', { Service: hostile, Tags: [hostile, 'שלום'], Meta: { note: hostile } }, 'warning', hostile)
  await api('POST', '/v1/peering/token', { PeerName: 'west' })
  for (const entry of entries) await api('PUT', '/v1/config', entry)
  const keys = { 'shop/limits.json': '{\n  "cart": 50\n}', 'shop/flags/search': 'on', [`shop/${hostile}`]: hostile }
  await api(
    'PUT',
    '/v1/txn',
    Object.entries(keys).map(([Key, text]) => ({ KV: { Verb: 'set', Key, Value: Buffer.from(text).toString('base64') } })),
  )
  return { agent, port: Number(new URL(agent.httpUrl).port), api, register, tokenWith }
}
