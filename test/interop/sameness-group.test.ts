/** A sameness group of a real Consul and an admin partition. Needs CONSUL_BIN and an Envoy. `api` is http, `db` is tcp. */
import { randomUUID } from 'node:crypto'
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import t from 'tap'
import { freePorts } from '../support/free-ports.ts'
import { loudly } from '../support/go-program.ts'
import { ClusterProcess, until } from '../support/processes.ts'
import { admit, outcome, peer, reach, Tenant } from '../support/scenes/tenant.ts'
import { consulBin, ConsulProcess } from './consul-process.ts'
import { registerServices, startEnvoys } from './consul-services.ts'
import { envoyBin, type EnvoyProcess } from './live/envoy-process.ts'

const skip = loudly(consulBin && envoyBin ? undefined : 'CONSUL_BIN or ENVOY_BIN is not set: no Consul was a member of a sameness group')
t.setTimeout(600_000)

const names = ['api', 'db']
const both = (text: string) => [text, text]

void t.test('Consul as a member of a sameness group', { skip }, async t => {
  // Without ACLs, Consul allows each caller of a peer that no intention names.
  const token = randomUUID()
  const [east, consul] = await Promise.all([ClusterProcess.startInsecure('east'), ConsulProcess.start('omega', { token })])
  const server = { port: east.ports.http }
  const [own, team] = await Promise.all([Tenant.start(server), Tenant.start(server, 'team')])
  const app = createServer((_, outgoing) => outgoing.end('consul')).listen(0, '127.0.0.1')
  await once(app, 'listening')
  const running: EnvoyProcess[] = []
  t.teardown(async () => {
    await Promise.all([own, team, east, consul, ...running.map(each => each.running)].map(each => each.stop()))
    app.close().closeAllConnections()
  })
  const [outbound, inbound] = [await freePorts(2), await freePorts(2)]
  const upstreams = names.map((DestinationName, i) => ({ DestinationName, DestinationPeer: 'east', LocalBindPort: inbound[i] }))
  const envoys = await registerServices(consul, (app.address() as AddressInfo).port, upstreams)
  await peer([consul, 'east'], [own, 'omega'])
  const exportsTo = (Name: string, consumer: object) => ({
    Kind: 'exported-services',
    Name,
    Services: names.map(each => ({ Name: each, Consumers: [consumer] })),
  })
  await consul.api('PUT', '/v1/config', exportsTo('default', { Peer: 'east' }))
  await admit(consul, 'east')
  await team.write(exportsTo('team', { Partition: 'default' }))
  const setMembers = (...Members: object[]) => own.write({ Kind: 'sameness-group', Name: 'all', DefaultForFailover: true, Members })
  await setMembers({ Partition: 'default' }, { Peer: 'omega' }, { Partition: 'team' })
  await own.write(exportsTo('default', { SamenessGroup: 'all' }))
  for (const Name of names) {
    await own.write({ Kind: 'service-intentions', Name, Sources: [{ Name: 'web', SamenessGroup: 'all', Action: 'allow' }] })
    await team.write({ Kind: 'service-intentions', Name, Sources: [{ Name: 'web', Partition: 'default', Action: 'allow' }] })
  }
  const plainNames = names.map((destination_name, i) => ({ destination_name, local_bind_port: outbound[i] }))
  await Promise.all([own.gateway(), own.service('web', plainNames), ...names.map(each => team.service(each))])
  await startEnvoys(consul, envoys, token, running)

  const callsFail = async () => (await Promise.all(inbound.map(outcome))).every(each => ['503', 'closed'].includes(each))
  await t.resolves(reach(outbound, both('consul')), 'without a local instance, plain names reach Consul')
  await consul.api('DELETE', '/v1/config/exported-services/default')
  await t.resolves(reach(outbound, both('team')), 'and then the partition, once Consul has ended its export')
  await Promise.all(names.map(each => own.service(each)))
  await t.resolves(reach(outbound, both('default')), 'local instances come first')
  await t.resolves(reach(inbound, both('default')), "Consul's Envoy is allowed by the group")

  await Promise.all(names.map(each => own.proxies.get(each)!.stop()))
  await t.resolves(reach(outbound, both('team')), 'local calls fail over again')
  await t.resolves(until('the calls of Consul fail', callsFail), "but the default group does not carry Consul's calls")

  await Promise.all(names.map(each => own.service(each)))
  await reach(inbound, both('default'))
  await setMembers({ Partition: 'default' }, { Partition: 'team' })
  await new Promise(r => setTimeout(r, 3000))
  console.log(
    'DBG',
    (await consul.api('GET', '/v1/catalog/services?peer=east')).text,
    (await consul.api('GET', '/v1/peering/east')).text,
    (await own.api('GET', '/v1/peering/omega')).text,
    consul.agent.log().slice(-3000),
  )
  const isWithdrawn = async () => (await consul.api('GET', '/v1/health/connect/api?peer=east')).text.trim() === '[]'
  await t.resolves(until('Consul has no api', isWithdrawn), 'a removed member loses the exports')
  await t.resolves(until('the calls of Consul fail', callsFail), 'and its calls fail')
})
