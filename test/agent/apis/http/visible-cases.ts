/** For each route a request, what it needs, and what each row of its answer needs: written by hand beside the routes, not taken from them. */
import type { Question } from '../../../support/slow-rules.ts'

type Json = Record<string, unknown>

export interface VisibleCase {
  method?: string
  /** Of the route. */
  route: string
  /** Of the request, where it is another. */
  path?: string
  body?: unknown
  /** Denied without all of these. */
  needs?: Question[]
  /** What the answer holds, each with what it takes to see it. */
  rows?: (json: never) => [row: string, needs: Question[]][]
}

const name = (value: unknown, ...path: string[]): string => path.reduce<unknown>((at, key) => (at as Json)[key], value) as string
const serviceOn = (node: string, service: string): Question[] => [`node:read:${node}`, `service:read:${service}`]
const ofCheck = (each: Json): Question[] => [
  `node:read:${name(each, 'Node')}`,
  ...(each['ServiceName'] === '' ? [] : [`service:read:${name(each, 'ServiceName')}`]),
]
const instances = (json: Json[]) =>
  json.map((each): [string, Question[]] => [
    `${name(each, 'Node', 'Node')}/${name(each, 'Service', 'ID')}`,
    (each['Service'] as Json)['PeerName'] ? ['imported'] : serviceOn(name(each, 'Node', 'Node'), name(each, 'Service', 'Service')),
  ])
const flat = (json: Json[]) =>
  json.map((each): [string, Question[]] => [
    `${name(each, 'Node')}/${name(each, 'ServiceID')}`,
    serviceOn(name(each, 'Node'), name(each, 'ServiceName')),
  ])
const checks = (json: Json[]) => json.map((each): [string, Question[]] => [`${name(each, 'Node')}/${name(each, 'CheckID')}`, ofCheck(each)])
const nodes = (json: Json[]) => json.map((each): [string, Question[]] => [name(each, 'Node'), [`node:read:${name(each, 'Node')}`]])
const keys = (json: Json[]) => json.map((each): [string, Question[]] => [name(each, 'Key'), [`key:read:${name(each, 'Key')}`]])
const sessions = (json: Json[]) => json.map((each): [string, Question[]] => [name(each, 'ID'), [`session:read:${name(each, 'Node')}`]])
const onNode = (json: { Node: Json; Services: Json } | null): [string, Question[]][] =>
  json === null || json.Node === null
    ? []
    : [
        [name(json.Node, 'Node'), [`node:read:${name(json.Node, 'Node')}`]],
        ...Object.values(json.Services ?? {}).map((each): [string, Question[]] => [
          name(each, 'ID'),
          serviceOn(name(json.Node, 'Node'), name(each, 'Service')),
        ]),
      ]
const shownNodes = (json: Json[]) =>
  json.flatMap((each): [string, Question[]][] => {
    const node = name(each, 'Node')
    const own: Question[] = each['PeerName'] ? ['imported'] : [`node:read:${node}`]
    return [
      [node, own],
      ...(each['Services'] as Json[]).map((service): [string, Question[]] => [
        `${node}/${name(service, 'ID')}`,
        each['PeerName'] ? own : serviceOn(node, name(service, 'Service')),
      ]),
      ...(each['Checks'] as Json[]).map((check): [string, Question[]] => [
        `${node}#${name(check, 'CheckID')}`,
        each['PeerName'] ? own : ofCheck(check),
      ]),
    ]
  })

const agentRead: Question[] = ['agent:read:alpha']
const agentWrite: Question[] = ['agent:write:alpha']
const operatorRead: Question[] = ['operator:read']
const operatorWrite: Question[] = ['operator:write']
const intentions = '/v1/connect/intentions'

export const visibleCases: VisibleCase[] = [
  { route: '/v1/agent/self', needs: agentRead },
  { route: '/v1/isthmus/agent-problems', needs: agentRead },
  { method: 'POST', route: '/v1/isthmus/notify-test', needs: agentWrite },
  { route: '/v1/agent/members', rows: (json: Json[]) => json.map(each => [name(each, 'Name'), [`node:read:${name(each, 'Name')}`]]) },
  { method: 'PUT', route: '/v1/agent/maintenance', path: '/v1/agent/maintenance?enable=false', needs: ['node:write:alpha'] },
  { route: '/v1/agent/metrics', needs: agentRead },
  { method: 'PUT', route: '/v1/agent/reload', needs: agentWrite },
  { method: 'PUT', route: '/v1/agent/leave', needs: agentWrite },
  { method: 'PUT', route: '/v1/agent/join/*', path: '/v1/agent/join/127.0.0.1:8301', needs: agentWrite },
  { method: 'PUT', route: '/v1/agent/force-leave/*', path: '/v1/agent/force-leave/alpha', needs: operatorWrite },
  { route: '/v1/agent/host', needs: operatorRead },
  {
    route: '/v1/agent/services',
    rows: (json: Json) => Object.entries(json).map(([id, each]) => [id, [`service:read:${name(each, 'Service')}`]]),
  },
  {
    route: '/v1/internal/isthmus/sidecars',
    rows: (json: Json) =>
      (json['sidecars'] as Json[]).map(each => [name(each, 'proxyId'), [`service:read:${name(each, 'service')}-sidecar-proxy`]]),
  },
  { route: '/v1/agent/service/*', path: '/v1/agent/service/app1', needs: ['service:read:app'] },
  { method: 'PUT', route: '/v1/agent/service/register', body: { Name: 'new' }, needs: ['service:write:new'] },
  {
    method: 'PUT',
    route: '/v1/agent/service/maintenance/*',
    path: '/v1/agent/service/maintenance/app1?enable=false',
    needs: ['service:write:app'],
  },
  { method: 'PUT', route: '/v1/agent/service/deregister/*', path: '/v1/agent/service/deregister/app1', needs: ['service:write:app'] },
  {
    route: '/v1/agent/checks',
    rows: (json: Json) =>
      Object.entries(json).map(([id, each]) => [
        id,
        [name(each, 'ServiceName') ? `service:read:${name(each, 'ServiceName')}` : 'node:read:alpha'],
      ]),
  },
  { method: 'PUT', route: '/v1/agent/check/register', body: { Name: 'mem', TTL: '1h' }, needs: ['node:write:alpha'] },
  ...['pass', 'warn', 'fail', 'deregister'].map((verb): VisibleCase => ({
    method: 'PUT',
    route: `/v1/agent/check/${verb}/*`,
    path: `/v1/agent/check/${verb}/app-ttl`,
    needs: ['service:write:app'],
  })),
  {
    method: 'PUT',
    route: '/v1/agent/check/update/*',
    path: '/v1/agent/check/update/app-ttl',
    body: { Status: 'passing' },
    needs: ['service:write:app'],
  },
  { route: '/v1/agent/health/service/id/*', path: '/v1/agent/health/service/id/app1', needs: ['service:read:app'] },
  { route: '/v1/agent/health/service/name/*', path: '/v1/agent/health/service/name/app', needs: ['service:read:app'] },
  {
    method: 'POST',
    route: '/v1/agent/connect/authorize',
    body: { Target: 'db', ClientCertURI: 'spiffe://11111111-2222-3333-4444-555555555555.consul/ns/default/dc/dc1/svc/web' },
    needs: ['service:write:db'],
  },
  {
    method: 'PUT',
    route: '/v1/catalog/register',
    body: { Node: 'n1', Address: '10.0.0.1', Service: { Service: 'web' } },
    needs: ['service:write:web'],
  },
  { method: 'PUT', route: '/v1/catalog/deregister', body: { Node: 'none' }, needs: ['node:write:none'] },
  { route: '/v1/catalog/nodes', rows: nodes },
  { route: '/v1/catalog/services', rows: (json: Json) => Object.keys(json).map(each => [each, [`service:read:${each}`]]) },
  { route: '/v1/catalog/service/*', path: '/v1/catalog/service/web', rows: flat },
  {
    route: '/v1/catalog/connect/*',
    path: '/v1/catalog/connect/web',
    rows: (json: Json[]) => flat(json).map(([row, needs]) => [row, [...needs, 'service:read:web']]),
  },
  { route: '/v1/catalog/node/*', path: '/v1/catalog/node/n1', rows: onNode },
  { route: '/v1/catalog/node-services/*', path: '/v1/catalog/node-services/n1', rows: onNode },
  {
    route: '/v1/catalog/gateway-services/*',
    path: '/v1/catalog/gateway-services/gate',
    needs: ['service:read:gate'],
    rows: (json: Json[]) => json.map(each => [name(each, 'Service', 'Name'), [`service:read:${name(each, 'Service', 'Name')}`]]),
  },
  { method: 'PUT', route: '/v1/internal/service-virtual-ip', needs: ['mesh:write'] },
  { route: '/v1/health/service/*', path: '/v1/health/service/web', rows: instances },
  { route: '/v1/health/service/*', path: '/v1/health/service/billing?peer=east', rows: instances },
  { route: '/v1/health/connect/*', path: '/v1/health/connect/web', needs: ['service:read:web'], rows: instances },
  { route: '/v1/health/ingress/*', path: '/v1/health/ingress/web', needs: ['service:read:web'], rows: instances },
  { route: '/v1/health/node/*', path: '/v1/health/node/n1', rows: checks },
  { route: '/v1/health/checks/*', path: '/v1/health/checks/web', rows: checks },
  { route: '/v1/health/state/*', path: '/v1/health/state/any', rows: checks },
  { method: 'DELETE', route: '/v1/isthmus/copies/*', path: '/v1/isthmus/copies/none', needs: ['peering:write'] },
  { method: 'PUT', route: '/v1/isthmus/partners/*', path: '/v1/isthmus/partners/none', body: {}, needs: ['peering:write'] },
  { method: 'POST', route: '/v1/isthmus/ca/replace-keys', body: { DryRun: true }, needs: ['operator:write', 'peering:write'] },
  { method: 'POST', route: '/v1/isthmus/invitations', body: {}, needs: ['peering:write'] },
  { method: 'POST', route: '/v1/peering/token', body: {}, needs: ['peering:write'] },
  { method: 'POST', route: '/v1/peering/establish', body: {}, needs: ['peering:write'] },
  { route: '/v1/exported-services', needs: ['mesh:read'] },
  { route: '/v1/isthmus/shares', needs: ['mesh:read'] },
  { route: '/v1/isthmus/status', needs: ['mesh:read', 'peering:read'] },
  { route: '/v1/isthmus/resolve', path: '/v1/isthmus/resolve?host=billing.virtual.east.consul', needs: ['imported'] },
  { route: '/v1/isthmus/imports', needs: ['mesh:read', 'peering:read'] },
  ...['PUT', 'DELETE'].map(method => ({ method, route: '/v1/isthmus/imports', body: {}, needs: ['mesh:read', 'mesh:write'] })),
  ...['PUT', 'DELETE'].map(method => ({ method, route: '/v1/isthmus/shares', body: {}, needs: ['mesh:write'] })),
  ...['/v1/isthmus/apps', '/v1/internal/isthmus/app'].map(route => ({ method: 'PUT', route, body: {}, needs: ['mesh:write'] })),
  { route: '/v1/internal/isthmus/applied', needs: ['mesh:read'] },
  { route: '/v1/internal/isthmus/applied/open', needs: ['mesh:read', 'peering:read'] },
  { route: '/v1/internal/isthmus/applied/history', needs: ['mesh:read'] },
  ...['apply', 'applied', 'applied/history', 'applied/import', 'applied/shares'].map(name => ({
    method: 'PUT',
    route: `/v1/internal/isthmus/${name}`,
    body: { listing: 0 },
    needs: ['mesh:write'],
  })),
  { method: 'DELETE', route: '/v1/internal/isthmus/applied/denial', body: {}, needs: ['mesh:write'] },
  { method: 'DELETE', route: '/v1/isthmus/apps', body: { Name: 'web' }, needs: ['service:write:web'] },
  { method: 'PUT', route: '/v1/isthmus/ports', body: {}, needs: ['mesh:read', 'service:write:host', 'service:write:host-sidecar-proxy'] },
  { method: 'PUT', route: '/v1/internal/isthmus/port-number', body: {}, needs: ['mesh:write'] },
  { method: 'PUT', route: '/v1/internal/isthmus/port', body: {}, needs: ['mesh:read'] },
  { method: 'DELETE', route: '/v1/isthmus/ports', body: {}, needs: ['mesh:write'] },
  { route: '/v1/isthmus/guests/:name/instructions', path: '/v1/isthmus/guests/acme/instructions', needs: ['mesh:read', 'peering:read'] },
  { route: '/v1/isthmus/guests', needs: ['peering:read'] },
  { method: 'PUT', route: '/v1/isthmus/guests/:name', path: '/v1/isthmus/guests/acme', body: {}, needs: ['peering:write'] },
  { method: 'POST', route: '/v1/isthmus/guests/confirm-settings', needs: ['mesh:write'] },
  {
    method: 'POST',
    route: '/v1/isthmus/guests/:name/convert',
    path: '/v1/isthmus/guests/acme/convert',
    body: {},
    needs: ['peering:write', 'mesh:read'],
  },
  { route: '/v1/peerings', needs: ['peering:read'] },
  { route: '/v1/peering/*', path: '/v1/peering/east', needs: ['peering:read'] },
  { method: 'DELETE', route: '/v1/peering/*', path: '/v1/peering/none', needs: ['peering:write'] },
  { method: 'PUT', route: '/v1/config', body: { Kind: 'service-defaults', Name: 'web' }, needs: ['service:write:web'] },
  {
    route: '/v1/config/*',
    path: '/v1/config/service-intentions',
    rows: (json: Json[]) => json.map(each => [name(each, 'Name'), [`intention:read:${name(each, 'Name')}`]]),
  },
  { route: '/v1/config/*', path: '/v1/config/exported-services/default', needs: ['mesh:read'] },
  { method: 'DELETE', route: '/v1/config/*', path: '/v1/config/service-resolver/we', needs: ['service:write:we'] },
  { route: '/v1/discovery-chain/*', path: '/v1/discovery-chain/web', needs: ['service:read:web'] },
  { method: 'POST', route: '/v1/discovery-chain/*', path: '/v1/discovery-chain/web', body: {}, needs: ['service:read:web'] },
  { route: '/v1/connect/ca/configuration', needs: operatorWrite },
  { method: 'PUT', route: '/v1/connect/ca/configuration', body: 'none', needs: operatorWrite },
  { method: 'POST', route: '/v1/isthmus/ca/rotate', body: { DryRun: true }, needs: operatorWrite },
  { method: 'POST', route: '/v1/isthmus/ca/drop-roots', body: { Active: true, DryRun: true }, needs: operatorWrite },
  { route: '/v1/agent/connect/ca/leaf/*', path: '/v1/agent/connect/ca/leaf/web', needs: ['service:write:web'] },
  { method: 'POST', route: intentions, body: { SourceName: 'a', DestinationName: 'db', SourceType: 'zz' }, needs: ['intention:write:db'] },
  { route: `${intentions}/match`, path: `${intentions}/match?by=source&name=web`, needs: ['intention:read:web'] },
  { route: `${intentions}/check`, path: `${intentions}/check?source=web&destination=db`, needs: ['service:read:db'] },
  {
    method: 'PUT',
    route: `${intentions}/exact`,
    path: `${intentions}/exact?source=web&destination=db`,
    body: { Action: 'allow' },
    needs: ['intention:write:db'],
  },
  { method: 'DELETE', route: `${intentions}/exact`, path: `${intentions}/exact?source=none&destination=db`, needs: ['intention:write:db'] },
  { route: '/v1/kv/*', path: '/v1/kv/a/x', needs: ['key:read:a/x'] },
  { route: '/v1/kv/*', path: '/v1/kv/a?recurse', rows: keys },
  { route: '/v1/kv/*', path: '/v1/kv/a?keys', rows: (json: string[]) => json.map(each => [each, [`key:read:${each}`]]) },
  { method: 'PUT', route: '/v1/kv/*', path: '/v1/kv/a/x', body: '1', needs: ['key:write:a/x'] },
  { method: 'DELETE', route: '/v1/kv/*', path: '/v1/kv/a/none', needs: ['key:write:a/none'] },
  { method: 'DELETE', route: '/v1/kv/*', path: '/v1/kv/a/n?recurse', needs: ['all key:write:a/n'] },
  { method: 'PUT', route: '/v1/session/create', body: { Node: 'n1', TTL: 'zz' }, needs: ['session:write:n1'] },
  ...['destroy', 'renew'].map((verb): VisibleCase => ({
    method: 'PUT',
    route: `/v1/session/${verb}/*`,
    path: `/v1/session/${verb}/{session}`,
    needs: ['session:write:n1'],
  })),
  { route: '/v1/session/info/*', path: '/v1/session/info/{session}', rows: sessions },
  { route: '/v1/session/node/*', path: '/v1/session/node/n1', rows: sessions },
  { route: '/v1/session/list', rows: sessions },
  {
    method: 'PUT',
    route: '/v1/txn',
    body: [{ KV: { Verb: 'get-tree', Key: 'a/' } }],
    rows: (json: { Results: { KV: Json }[] }) => keys(json.Results.map(each => each.KV)),
  },
  {
    route: '/v1/query',
    rows: (json: Json[]) => json.map(each => [name(each, 'Name'), [`query:read:${name(each, 'Name')}|acl:write`]]),
  },
  { method: 'POST', route: '/v1/query', body: { Name: 'web', Service: {} }, needs: ['query:write:web'] },
  { route: '/v1/query/:id', path: '/v1/query/{query}', needs: ['query:read:web-q|acl:write'] },
  {
    method: 'PUT',
    route: '/v1/query/:id',
    path: '/v1/query/{query}',
    body: { Name: 'web-q', Service: { Service: 'web' } },
    needs: ['query:write:web-q'],
  },
  { method: 'DELETE', route: '/v1/query/:id', path: '/v1/query/{query}', needs: ['query:write:web-q'] },
  { route: '/v1/query/:id/execute', path: '/v1/query/web-q/execute', rows: (json: { Nodes: Json[] }) => instances(json.Nodes) },
  { route: '/v1/query/:id/explain', path: '/v1/query/web-q/explain', needs: ['query:read:web-q|acl:write'] },
  { method: 'PUT', route: '/v1/event/fire/*', path: '/v1/event/fire/web?tag=x', needs: ['event:write:web'] },
  { route: '/v1/event/list', rows: (json: Json[]) => json.map(each => [name(each, 'Name'), [`event:read:${name(each, 'Name')}`]]) },
  { route: '/v1/snapshot', needs: ['acl:write'] },
  { method: 'PUT', route: '/v1/snapshot', body: 'none', needs: ['acl:write'] },
  { method: 'PUT', route: '/v1/operator/generation', body: 'none', needs: ['acl:write'] },
  { method: 'DELETE', route: '/v1/operator/rollback', needs: ['operator:write'] },
  { route: '/v1/snapshot/key', needs: ['acl:write'] },
  { method: 'PUT', route: '/v1/snapshot/key', body: 'none', needs: ['acl:write'] },
  { route: '/v1/coordinate/nodes', rows: nodes },
  { route: '/v1/coordinate/node/*', path: '/v1/coordinate/node/alpha', needs: ['node:read:alpha'] },
  { method: 'PUT', route: '/v1/coordinate/update', body: { Node: 'n1', Coord: {} }, needs: ['node:write:n1'] },
  { route: '/v1/operator/raft/configuration', needs: operatorRead },
  { method: 'DELETE', route: '/v1/operator/raft/peer', needs: operatorWrite },
  { method: 'POST', route: '/v1/operator/raft/transfer-leader', needs: operatorWrite },
  { route: '/v1/operator/autopilot/configuration', needs: operatorRead },
  { method: 'PUT', route: '/v1/operator/autopilot/configuration', body: {}, needs: operatorWrite },
  { route: '/v1/operator/autopilot/health', needs: operatorRead },
  { route: '/v1/operator/autopilot/state', needs: operatorRead },
  { route: '/v1/operator/keyring', needs: ['keyring:read'] },
  ...(['PUT', 'POST', 'DELETE'] as const).map((method): VisibleCase => ({
    method,
    route: '/v1/operator/keyring',
    needs: ['keyring:write'],
  })),
  { route: '/v1/operator/usage', needs: operatorRead },
  { route: '/v1/operator/backup', needs: operatorRead },
  { route: '/v1/partitions' },
  { route: '/v1/partition/*', path: '/v1/partition/none?contents', needs: operatorRead },
  { method: 'PUT', route: '/v1/partition', body: {}, needs: operatorWrite },
  { method: 'PUT', route: '/v1/partition/*', path: '/v1/partition/none', body: {}, needs: operatorWrite },
  { method: 'DELETE', route: '/v1/partition/*', path: '/v1/partition/none', needs: operatorWrite },
  { method: 'POST', route: '/v1/operator/join-token', body: {}, needs: operatorWrite },
  { route: '/v1/operator/join-tokens', needs: operatorRead },
  { method: 'DELETE', route: '/v1/operator/join-token/:id', path: '/v1/operator/join-token/gone', needs: operatorWrite },
  { method: 'PUT', route: '/v1/operator/join-token/:id/reinstate', path: '/v1/operator/join-token/gone/reinstate', needs: operatorWrite },
  {
    route: '/v1/internal/ui/services',
    rows: (json: Json[]) =>
      json.flatMap(each =>
        ((each['Nodes'] as string[] | null) ?? []).map((node): [string, Question[]] => [
          `${name(each, 'Name')}@${node}`,
          each['PeerName'] ? ['imported'] : serviceOn(node, name(each, 'Name')),
        ]),
      ),
  },
  { route: '/v1/internal/ui/nodes', rows: shownNodes },
  { route: '/v1/internal/ui/nodes', path: '/v1/internal/ui/nodes?peer=east', rows: shownNodes },
  {
    route: '/v1/catalog/nodes',
    path: '/v1/catalog/nodes?peer=east',
    rows: (json: Json[]) => json.map(each => [name(each, 'Node'), ['imported']]),
  },
  { route: '/v1/internal/ui/node/*', path: '/v1/internal/ui/node/n1', rows: (json: Json | undefined) => shownNodes(json ? [json] : []) },
  {
    route: '/v1/internal/ui/exported-services',
    path: '/v1/internal/ui/exported-services?peer=east',
    rows: (json: Json[]) => json.map(each => [name(each, 'Name'), [`service:read:${name(each, 'Name')}|mesh:write`]]),
  },
  { route: '/v1/internal/ui/catalog-overview', needs: operatorRead },
  {
    route: '/v1/internal/ui/service-topology/*',
    path: '/v1/internal/ui/service-topology/web?kind=',
    needs: ['service:read:web'],
    rows: (json: { Upstreams: Json[]; Downstreams: Json[] }) =>
      [...json.Upstreams, ...json.Downstreams].map(each => [name(each, 'Name'), [`service:read:${name(each, 'Name')}`]]),
  },
  { route: '/v1/internal/ui/gateway-services-nodes/*', path: '/v1/internal/ui/gateway-services-nodes/gate', needs: ['service:read:gate'] },
  { route: '/v1/internal/ui/gateway-intentions/*', path: '/v1/internal/ui/gateway-intentions/gate', needs: ['service:read:gate'] },
  {
    route: '/v1/internal/isthmus/views',
    path: '/v1/internal/isthmus/views?view=:key%3Fname=a/x',
    rows: (json: { views: Record<string, { value?: Json }> }) => (json.views['key?name=a/x']!.value ? [['a/x', ['key:read:a/x']]] : []),
  },
  { route: '/v1/internal/isthmus/revocations', needs: ['mesh:read', 'peering:read'] },
  { route: '/v1/isthmus/revocations', needs: ['mesh:read'] },
  {
    method: 'POST',
    route: '/v1/isthmus/whatif',
    body: { Delete: [{ Kind: 'service-defaults', Name: 'web' }] },
    needs: ['service:write:web'],
  },
  {
    method: 'PUT',
    route: '/v1/isthmus/config',
    body: { Entries: [{ Kind: 'service-defaults', Name: 'written-together' }] },
    needs: ['service:write:written-together'],
  },
  { route: '/v1/internal/federation-states', needs: operatorRead },
  { route: '/v1/internal/federation-state/*', path: '/v1/internal/federation-state/dc1', needs: operatorRead },
  { route: '/v1/internal/federation-states/mesh-gateways', rows: () => [] },
  {
    method: 'PUT',
    route: '/v1/internal/isthmus/sign/:proxy',
    path: '/v1/internal/isthmus/sign/app1-sidecar-proxy',
    body: {},
    needs: ['service:write:app'],
  },
  {
    method: 'PUT',
    route: '/v1/internal/isthmus/default-call/:proxy',
    path: '/v1/internal/isthmus/default-call/app1-sidecar-proxy',
    body: { Caller: 'x' },
    needs: ['service:write:app'],
  },
  {
    method: 'PUT',
    route: '/v1/internal/isthmus/observed/:proxy',
    path: '/v1/internal/isthmus/observed/app1-sidecar-proxy',
    body: { sightings: [] },
    needs: ['service:write:app'],
  },
  { route: '/v1/isthmus/drains', needs: ['mesh:read'] },
  { route: '/v1/isthmus/drains/calls', needs: ['mesh:read'] },
  { method: 'PUT', route: '/v1/isthmus/drains', body: { DryRun: true }, needs: ['mesh:write'] },
  { method: 'DELETE', route: '/v1/isthmus/drains', body: {}, needs: ['mesh:write'] },
  {
    method: 'PUT',
    route: '/v1/internal/isthmus/metrics-port/:proxy',
    path: '/v1/internal/isthmus/metrics-port/app1-sidecar-proxy',
    body: { port: 40_000 },
    needs: ['service:write:app'],
  },
  {
    method: 'PUT',
    route: '/v1/internal/isthmus/stopping/:proxy',
    path: '/v1/internal/isthmus/stopping/app1-sidecar-proxy',
    needs: ['service:write:app'],
  },
  {
    method: 'PUT',
    route: '/v1/internal/isthmus/way/:proxy',
    path: '/v1/internal/isthmus/way/app1-sidecar-proxy',
    body: { peer: 'x', way: 'direct' },
    needs: ['service:write:app'],
  },
  {
    method: 'PUT',
    route: '/v1/internal/isthmus/edge-key/:proxy',
    path: '/v1/internal/isthmus/edge-key/app1-sidecar-proxy',
    body: { Name: 'site' },
    needs: ['service:write:app'],
  },
  { route: '/v1/isthmus/recent-logs', needs: ['all agent:read:', 'all service:write:'] },
  {
    method: 'PUT',
    route: '/v1/internal/isthmus/answer/:id',
    path: '/v1/internal/isthmus/answer/none',
    body: {},
    needs: ['any service:write:'],
  },
  {
    route: '/v1/isthmus/probe',
    path: '/v1/isthmus/probe?source=web&destination=db',
    needs: ['all service:read:', 'all intention:read:', 'all node:read:'],
  },
  {
    route: '/v1/isthmus/why',
    path: '/v1/isthmus/why?source=web&destination=db',
    needs: ['all service:read:', 'all intention:read:', 'all node:read:'],
  },
]
