/** Teams in the admin partitions of one cluster, as its HTTP API shows them. */
export const root = 'root-token'
export const enforced = { tokens: { initialManagement: root } }

export interface Answer {
  status: number
  text: string
  index: string | null
  // oxlint-disable-next-line no-explicit-any
  json: any
}

export type Ask = (request: string, body?: unknown, signal?: AbortSignal) => Promise<Answer>

/** `request` is `METHOD PATH`, or a path to read; paths begin after `/v1/`, or with a slash. */
export function client(url: string, token: string, headers: Record<string, string> = {}): Ask {
  return async (request, body, signal) => {
    const [method, path] = (request.includes(' ') ? request.split(' ') : ['GET', request]) as [string, string]
    const response = await fetch(`${url}${path.startsWith('/') ? '' : '/v1/'}${path}`, {
      method,
      headers: { 'X-Consul-Token': token, ...headers },
      ...(body !== undefined && { body: typeof body === 'string' ? body : JSON.stringify(body) }),
      ...(signal && { signal }),
    })
    const text = await response.text()
    const isJson = response.headers.get('content-type') === 'application/json' && text !== ''
    return { status: response.status, text, index: response.headers.get('x-consul-index'), json: isJson ? JSON.parse(text) : undefined }
  }
}

export async function must(answer: Promise<Answer>): Promise<Answer['json']> {
  const { status, text, json } = await answer
  if (status !== 200) throw new Error(`${status} ${text}`)
  return json
}

export interface Team {
  token: string
  ask: Ask
}

/** Creates a partition, and a token for its operator. */
export async function newTeam(url: string, name: string): Promise<Team> {
  const admin = client(url, root)
  await must(admin('PUT partition', { Name: name }))
  const { SecretID: token } = await must(admin('PUT acl/token', { Partition: name, Policies: [{ Name: 'partition-management' }] }))
  return { token, ask: client(url, token) }
}

/** Writes one of everything under the names that all teams use, with `mark` in it, and some more under names that contain the mark. */
export async function fill(ask: Ask, mark: string): Promise<{ session: string; query: string }> {
  const register = (Node: string, Service: object) =>
    must(ask('PUT catalog/register', { Node, Address: '10.0.0.1', NodeMeta: { mark }, Service: { Port: 80, Tags: [mark], ...Service } }))
  for (const Service of ['web', 'db', mark]) await register('n1', { Service })
  await register(mark, { Service: 'web' })
  await register('n1', { Service: 'gate', Kind: 'mesh-gateway' })
  await register('n1', { ID: 'app1', Service: 'app' })
  const Proxy = { DestinationServiceName: 'app', Upstreams: [{ DestinationName: mark, LocalBindPort: 9000 }] }
  await register('n1', { ID: 'app1-sidecar-proxy', Service: 'app-sidecar-proxy', Kind: 'connect-proxy', Proxy })
  const Check = { CheckID: 'alive', Name: mark, Status: 'passing', Output: mark, ServiceID: 'web' }
  await must(ask('PUT catalog/register', { Node: 'n1', SkipNodeUpdate: true, Check }))
  for (const key of ['a/x', `a/${mark}`]) await must(ask(`PUT kv/${key}`, mark))
  for (const Name of ['web', mark]) await must(ask('PUT config', { Kind: 'service-defaults', Name, Protocol: 'http', Meta: { mark } }))
  await must(ask('PUT config', { Kind: 'proxy-defaults', Name: 'global', Meta: { mark } }))
  await must(ask('PUT config', { Kind: 'service-intentions', Name: 'db', Sources: ['web', mark].map(Name => ({ Name, Action: 'allow' })) }))
  for (const PeerName of ['east', mark]) await must(ask('POST peering/token', { PeerName, Meta: { mark } }))
  await must(ask('PUT acl/policy', { Name: mark, Rules: `key "${mark}" { policy = "read" }` }))
  await must(ask('PUT acl/role', { Name: mark }))
  await must(ask('PUT acl/token', { Description: mark }))
  await must(ask('PUT event/fire/deploy', mark))
  await must(ask('POST operator/join-token', { Node: mark }))
  const { ID: session } = await must(ask('PUT session/create', { Name: mark, Node: 'n1', NodeChecks: [] }))
  const known = (await must(ask('query'))).find((each: { Name: string }) => each.Name === 'web-q')
  if (known) await must(ask(`DELETE query/${known.ID}`))
  const { ID: query } = await must(ask('POST query', { Name: 'web-q', Service: { Service: 'web', Tags: [mark] } }))
  return { session, query }
}
