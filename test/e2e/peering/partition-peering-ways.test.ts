// Peerings of admin partitions that take another way than the direct one: through the gateways of the default partition, and over reverse
// sessions.
import t, { type Test } from 'tap'
import { freePorts } from '../../support/free-ports.ts'
import { ClusterProcess, until } from '../../support/processes.ts'
import { admit, peer, reach, Tenant, upstreamsTo } from '../../support/scenes/tenant.ts'

t.setTimeout(600_000)

/** The kernel refuses to connect to a multicast address. */
const behindNat = (port: number) => ['--wan-address', `224.0.0.1:${port}`]

async function scene(t: Test) {
  const [east, west] = await Promise.all([ClusterProcess.startInsecure('east'), ClusterProcess.startInsecure('west')])
  const tenants = await Promise.all([
    ...['default', 'team-a', 'team-b'].map(name => Tenant.start({ port: east.ports.http }, name)),
    Tenant.start({ port: west.ports.http }),
  ])
  t.teardown(() => Promise.all([...tenants, east, west].map(each => each.stop())))
  const [operators, a, b, partner] = tenants as [Tenant, Tenant, Tenant, Tenant]
  return { east, operators, a, b, partner }
}

await t.test('the gateways of the default partition carry the streams of a partition that dials, and of one that accepts', async t => {
  const { operators, a, b, partner } = await scene(t)
  await operators.write({ Kind: 'mesh', Peering: { PeerThroughMeshGateways: true } })
  // A gateway with one address passes nothing to peers, unless the mode `local` is set.
  const [port] = await freePorts(1)
  await Promise.all([operators.gateway('--wan-address', `127.0.0.1:${port}`), b.gateway()])
  await Promise.all([peer([partner, 'one'], [a, 'partner']), peer([b, 'partner'], [partner, 'two'])])
  t.match((await partner.api('GET', '/v1/peering/two')).json, { PeerServerAddresses: { length: 1, 0: `127.0.0.1:${port}` } })
  const metrics = await operators.metricsOf('gateway')
  t.match(metrics, /^isthmus_proxy_dials_total\{.*"consul".*"ok".*\} [2-9]/m, 'the exchange and the stream of the partner')
  t.match(metrics, /^isthmus_proxy_dials_total\{.*team-a.*"ok".*\} [2-9]/m, 'and those of team-a')
  await a.api('PUT', '/v1/catalog/register', { Node: 'host', Address: '127.0.0.1', Service: { Service: 'late' } })
  await operators.proxies.get('gateway')!.stop('SIGKILL')
  await a.exports(['partner'], 'late')
  const isImported = async () => (await partner.api('GET', '/v1/catalog/services?peer=one')).text.includes('late')
  await t.resolves(until('the export is imported', isImported), 'without the gateway, the dialer goes directly')
})

await t.test('two partitions behind NAT each get their own calls from one partner', async t => {
  const { a, b, partner } = await scene(t)
  const [ports, wan] = await Promise.all([freePorts(2), freePorts(2)])
  await Promise.all([peer([partner, 'one'], [a, 'partner']), peer([partner, 'two'], [b, 'partner'])])
  for (const team of [a, b]) await Promise.all([team.exports(['partner'], 'api'), admit(team, 'partner')])
  await Promise.all([
    ...[a, b].flatMap((team, i) => [team.gateway(...behindNat(wan[i]!)), team.service('api')]),
    partner.gateway(),
    partner.service('web', [...upstreamsTo('one', [ports[0]!]), ...upstreamsTo('two', [ports[1]!])]),
  ])
  await t.resolves(reach(ports, ['team-a', 'team-b']))
  for (const name of ['one', 'two']) t.match((await partner.api('GET', `/v1/peering/${name}`)).json, { Ways: { Outgoing: 'reverse' } })
  await a.proxies.get('gateway')!.stop('SIGKILL')
  await t.resolves(reach(ports, ['503', 'team-b']))
})

await t.test('two partitions with an open port each call a partner behind NAT', async t => {
  const { a, b, partner } = await scene(t)
  const ports = await freePorts(2)
  await Promise.all([peer([a, 'partner'], [partner, 'one']), peer([b, 'partner'], [partner, 'two'])])
  await Promise.all([partner.exports(['one', 'two'], 'api'), admit(partner, 'one')])
  await Promise.all([
    ...[a, b].flatMap((team, i) => [team.gateway(), team.service('web', upstreamsTo('partner', [ports[i]!]))]),
    freePorts(1).then(([port]) => partner.gateway(...behindNat(port!))),
    partner.service('api'),
  ])
  await t.resolves(reach(ports, ['default', '403']))
  for (const team of [a, b]) t.match((await team.api('GET', '/v1/peering/partner')).json, { Ways: { Outgoing: 'reverse' } })
})
