// What a new plan means for each kind of connection that a mesh gateway forwards.
import t from 'tap'
import type { GatewayPlan, GatewayRoute } from '../../../src/mesh/plan/plan.ts'
import { names } from '../../../src/mesh/snapshot/snapshot.ts'
import { tunnelAction, type TunnelFacts } from '../../../src/mesh/plan/tunnel-action.ts'

const endpoint = { id: 'api-1', address: '127.0.0.1', port: 21_000, weight: 1, healthy: true }
const team = names.partitionSource('team')
const tunnelOf = (facts: Partial<TunnelFacts>): TunnelFacts => ({
  scope: 'exported',
  service: 'api',
  peer: 'east',
  hasRequests: false,
  endpoint,
  isStillExported: false,
  ...facts,
})
const routeOf = (members: object) => ({ endpoints: [endpoint], ...members }) as unknown as GatewayRoute
const planOf = ({ exportedTo = '', isListed = true, hasRoots = true, isLost = false }) =>
  ({
    self: { consumerExports: exportedTo ? { [exportedTo]: { names: ['api'] } } : {} },
    roots: new Map(hasRoots ? [['east', { peer: 'east' }]] : []),
    listed: () => (isListed ? { ...endpoint, isLost } : undefined),
  }) as unknown as GatewayPlan

const rows: [string, Partial<TunnelFacts>, GatewayRoute | undefined, Parameters<typeof planOf>[0], string][] = [
  ['the route is unchanged', {}, routeOf({}), {}, 'keep'],
  ['a reverse session has no endpoint to lose', { endpoint: undefined }, routeOf({ endpoints: [] }), {}, 'keep'],
  ['the endpoint has left', {}, routeOf({ endpoints: [] }), {}, 'drain endpoint-removed requests'],
  ['a server has left', { scope: 'server' }, routeOf({ endpoints: [] }), {}, 'drain endpoint-removed idle'],
  ['the gateway now terminates TLS', {}, routeOf({ upstream: 'api' }), {}, 'drain tls-terminated requests'],
  ['the export stays without a route', {}, undefined, { exportedTo: 'east' }, 'drain route-removed requests'],
  ['the export is removed', {}, undefined, {}, 'close name-withdrawn'],
  ['the export is removed after the route', { isStillExported: true }, undefined, { isListed: false }, 'close export-revoked'],
  ['export and endpoint of a TCP service are removed', {}, undefined, { isListed: false }, 'drain name-removed short'],
  [
    'export and endpoint of an HTTP service are removed',
    { hasRequests: true },
    undefined,
    { isListed: false },
    'drain name-removed requests',
  ],
  ['a partition keeps its TCP export', { peer: '' }, undefined, { exportedTo: team }, 'drain route-removed requests'],
  ['a partition loses its TCP export', { peer: '' }, undefined, {}, 'close name-withdrawn'],
  ['the sidecar enforces the HTTP export of a partition', { peer: '', hasRequests: true }, undefined, {}, 'drain name-removed requests'],
  ['an import is gone', { scope: 'imported' }, undefined, {}, 'drain name-removed requests'],
  ['the peering of an import is gone', { scope: 'imported' }, undefined, { hasRoots: false }, 'close name-withdrawn'],
  ['the servers are no longer behind the gateway', { scope: 'server' }, undefined, {}, 'drain name-removed idle-later'],
  ["a peer's servers are gone", { scope: 'peer-server' }, undefined, { isListed: false }, 'close name-withdrawn'],
]

for (const [situation, facts, route, plan, expected] of rows)
  t.equal(Object.values(tunnelAction(tunnelOf(facts), route, planOf({ exportedTo: team }), planOf(plan))).join(' '), expected, situation)

t.test('a connection to a lost endpoint stays until the endpoint is removed, and is then closed', async t => {
  const [tunnel, lost] = [tunnelOf({ hasRequests: true }), planOf({ isLost: true })]
  t.equal(tunnelAction(tunnel, routeOf({}), lost, lost).kind, 'keep')
  t.equal(tunnelAction(tunnel, routeOf({ endpoints: [] }), lost, planOf({ isListed: false })).kind, 'close')
})
