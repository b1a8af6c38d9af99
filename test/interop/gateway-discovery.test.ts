// The same gateways in a real Consul and in isthmus: DNS and the API find the same ones, for each token, and blocking queries end alike.
import t from 'tap'
import { dig } from '../agent/mesh/dns/client.ts'
import { call, ClusterProcess, until } from '../support/processes.ts'
import { consulBin, ConsulProcess } from './consul-process.ts'

const root = 'a1b2c3d4-0000-4000-8000-000000000000'
const read = (...names: string[]) => names.map(name => `service "${name}" { policy = "read" }`).join('\n')
const nodes = 'node_prefix "" { policy = "read" }\n'
const rules = [
  nodes + read('web', 'edge', 'exit'),
  nodes + read('web', 'db'),
  nodes + read('edge', 'exit'),
  read('web', 'edge', 'exit'),
  nodes + read('shop', 'edge'),
]
const tokens = rules.map((_, i) => `${root.slice(0, -1)}${i + 1}`)

type Ports = { http: number; dns: number }
const ask = ({ http }: Ports, path: string, token = root) => call(http, path, { headers: { 'x-consul-token': token } })
async function put({ http }: Ports, path: string, body: object): Promise<void> {
  const { status, text } = await call(http, path, { method: 'PUT', body, headers: { 'x-consul-token': root } })
  if (status !== 200) throw new Error(`${path}: ${status} ${text}`)
}
const register = (at: Ports, host: number, Service: Record<string, unknown>, Status = 'passing') =>
  put(at, '/v1/catalog/register', {
    Node: `n${host}`,
    Address: `127.0.1.${host}`,
    Service: { Port: 8000 + host, ...Service },
    Check: { Name: 'up', Status },
  })
const sidecar = (name: string) => ({ Kind: 'connect-proxy', Service: `${name}-sidecar-proxy`, Proxy: { DestinationServiceName: name } })
const expose = (at: Ports, tcp: string) =>
  put(at, '/v1/config', {
    Kind: 'ingress-gateway',
    Name: 'edge',
    Listeners: [
      { Port: 80, Protocol: 'http', Services: [{ Name: '*' }, { Name: 'web', Hosts: ['web.example'] }] },
      { Port: 81, Protocol: 'http', Services: [{ Name: 'web' }] },
      { Port: 82, Protocol: 'http', Services: [{ Name: '*' }] },
      { Port: 5432, Protocol: 'tcp', Services: [{ Name: tcp }] },
    ],
  })

async function fill(at: Ports): Promise<void> {
  for (const [i, Rules] of rules.entries()) {
    await put(at, '/v1/acl/policy', { Name: `p${i}`, Rules })
    await put(at, '/v1/acl/token', { SecretID: tokens[i], Policies: [{ Name: `p${i}` }] })
  }
  for (const Name of ['web', 'shop', 'plain', 'native', 'late'])
    await put(at, '/v1/config', { Kind: 'service-defaults', Name, Protocol: 'http' })
  for (const Service of ['web', 'shop', 'plain', 'db']) await register(at, 1, { Service })
  for (const name of ['web', 'shop', 'db']) await register(at, 1, sidecar(name))
  await register(at, 1, { Service: 'native', Connect: { Native: true } })
  await register(at, 2, { Kind: 'ingress-gateway', Service: 'edge' })
  await register(at, 3, { Kind: 'ingress-gateway', Service: 'edge' }, 'critical')
  await register(at, 4, { Kind: 'terminating-gateway', Service: 'exit' })
  await expose(at, 'db')
  await put(at, '/v1/config', { Kind: 'terminating-gateway', Name: 'exit', Services: [{ Name: 'mail', CAFile: '/ca', SNI: 'mail' }] })
}

const services = ['web', 'shop', 'plain', 'native', 'db', 'none']
const paths = [
  ...services.map(name => `/v1/health/ingress/${name}`),
  ...['passing', 'filter=Node.Node==n3'].map(query => `/v1/health/ingress/web?${query}`),
  '/v1/health/service/web?ingress=true',
  ...['edge', 'exit', 'none'].flatMap(name => [`/v1/catalog/gateway-services/${name}`, `/v1/internal/ui/gateway-services-nodes/${name}`]),
]

/** Without indexes, the text of a denial, and order. Instances by their node. Consul counts an instance once for each listener, and has ServiceKind on some rows. */
async function shown(at: Ports, path: string, token?: string): Promise<unknown> {
  const { status, json, headers } = await ask(at, path, token)
  const rows = Array.isArray(json) ? (json as { Node?: { Node: string } }[]) : []
  const plain = (key: string, value: unknown) => (/Index$|^InstanceCount$|^ServiceKind$/.test(key) ? undefined : value)
  const texts = rows.map(row => row.Node?.Node ?? JSON.stringify(row, plain)).sort()
  return { status, texts, filtered: headers['x-consul-results-filtered-by-acls'] }
}

/** For a service that the token may not read, Consul says SERVFAIL. */
async function names({ dns }: Ports): Promise<string[]> {
  const found: string[] = []
  for (const name of [...services.map(each => `${each}.ingress`), 'web.ingress.dc1', 'a.web.ingress', 'b.web.ingress.dc1.dc']) {
    for (const type of ['A', 'SRV'] as const) {
      const { rcode, answer, additional } = await dig(dns, `${name}.consul`, type)
      found.push(
        [name, rcode === 'SERVFAIL' ? 'NXDOMAIN' : rcode, ...answer, ...additional.filter(each => !each.includes(' TXT '))].join(' '),
      )
    }
  }
  return found
}

t.test('gateways are found as in Consul', { skip: consulBin === undefined && 'CONSUL_BIN is not set', timeout: 180_000 }, async t => {
  const acl = { enabled: true, default_policy: 'deny', tokens: { initial_management: root, agent: root } }
  const [consul, isthmus] = await Promise.all([ConsulProcess.start('dc1', { token: root }), ClusterProcess.startInsecure('dc1', { acl })])
  t.teardown(() => Promise.all([consul.stop(), isthmus.stop()]))
  const both = <T>(run: (at: Ports) => Promise<T>) => Promise.all([run(isthmus.ports), run(consul.ports)])
  await both(fill)

  for (const token of [root, ...tokens]) {
    for (const path of paths) t.strictSame(...(await both(at => shown(at, path, token))), `${path} with token ${token.at(-1)}`)
    await both(at => put(at, '/v1/agent/token/default', { Token: token }))
    t.strictSame(...(await both(names)), `DNS with token ${token.at(-1)}`)
  }

  const changes: [string, (at: Ports) => Promise<unknown>][] = [
    ['/v1/health/ingress/web?passing', at => register(at, 3, { Kind: 'ingress-gateway', Service: 'edge' })],
    ['/v1/health/ingress/queue?', at => expose(at, 'queue')],
    ['/v1/catalog/gateway-services/edge?', at => register(at, 1, { Service: 'late', Connect: { Native: true } })],
    ['/v1/health/ingress/plain?', at => register(at, 1, sidecar('plain'))],
    ['/v1/internal/ui/gateway-services-nodes/exit?', at => register(at, 5, { Service: 'mail' })],
  ]
  for (const [path, change] of changes) {
    const woken = await both(async at => {
      const index = (await ask(at, path)).headers['x-consul-index'] as string
      let isWoken = false
      const blocked = shown(at, `${path}&index=${index}&wait=50s`).finally(() => (isWoken = true))
      await change(at)
      await until(`${path} ends`, async () => isWoken)
      return blocked
    })
    t.strictSame(...woken, `blocking ${path}`)
  }
})
