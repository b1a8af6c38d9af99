// Which names a host with `up --dns` gets, from the records of the agent to the list that its sidecar writes.
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { keys } from '../../../../src/agent/state/catalog/keys.ts'
import { addressOf } from '../../../../src/agent/state/catalog/tables/reservation-table.ts'
import { Snapshots } from '../../../../src/agent/mesh/snapshots/snapshots.ts'
import { silentLogger } from '../../../../src/lib/log.ts'
import { Node } from '../../../../src/mesh/catalog/node.ts'
import { dnsAddressMeta, hostWideMeta, managedTag } from '../../../../src/mesh/catalog/single-host.ts'
import { compile, resourceKey, type SidecarPlan } from '../../../../src/mesh/plan/plan.ts'
import { HostWideNames } from '../../../../src/proxy/capture/host-wide-names.ts'
import { decodeHostNames, hostNameLimits, hostNamesFile, nowhere, probe } from '../../../../src/wire/dns/host-names.ts'
import { temporaryDirectory } from '../../../support/temporary-directory.ts'
import { east, World } from './world.ts'

async function host(t: Test, upstreams: object[] = []) {
  const world = await World.open()
  t.teardown(() => world.close())
  const meta = { [dnsAddressMeta]: '127.0.0.1:8600', [hostWideMeta]: 'true' }
  await world.put(keys.node('n1'), Node.parse({ node: 'n1', address: '10.0.0.1', meta }))
  const proxy: any = { destinationServiceName: 'host', upstreams }
  await world.service({ service: 'host-sidecar-proxy', kind: 'connect-proxy', tags: [managedTag], proxy })
  for (const peer of ['acme', 'globex']) await world.peer(peer, east)
  let count = 0
  const plan = () => {
    const resources = new Snapshots(world.context).snapshot('host-sidecar-proxy')!.value
    return compile(new Map(resources.map(each => [resourceKey(each), each]))) as SidecarPlan
  }
  return {
    world,
    plan,
    /** Returns the virtual address. */
    share: async (service: string, peer: string) => {
      const address = addressOf((count += 1))
      await Promise.all([world.put(keys.virtualIp(peer, service), { address }), world.put(keys.virtualAddress(address), { peer, service })])
      return address
    },
    imports: (name: string, ...services: object[]) => world.entry({ kind: 'imported-services', name, services }),
    listed: () => {
      const directory = temporaryDirectory('names')
      new HostWideNames(directory, silentLogger()).update(plan())
      const names = new Map(decodeHostNames(readFileSync(join(directory, hostNamesFile), 'utf8')))
      names.delete(probe.name)
      return Object.fromEntries(names)
    },
  }
}

t.test('a partner cannot choose a name outside its own', async t => {
  const { share, imports, listed } = await host(t)
  await imports('acme', { name: 'git', callers: ['host'], hosts: ['git.partners.example'] })
  await imports('globex', { name: '*', callers: ['host'], hosts: ['{service}.partners.example'] })
  const [ofAcme, ofGlobex] = [await share('git', 'acme'), await share('git', 'globex')]
  for (const name of ['a\n240.0.0.9 bank.example', 'a bank.example', 'git.virtual.acme.consul', 'x?peer=acme']) await share(name, 'globex')
  t.strictSame(listed(), { 'git.virtual.acme.consul': ofAcme, 'git.partners.example': ofAcme, 'git.virtual.globex.consul': ofGlobex })
})

t.test('an imported host never goes to public DNS', async t => {
  const { world, share, imports, listed } = await host(t)
  await imports('acme', { name: 'db', hosts: ['db.acme.example'] }, { name: 'kafka*', hosts: ['{service}.acme.example'] })
  const address = await share('kafka1', 'acme')
  await world.delete(keys.virtualIp('acme', 'kafka1'))
  t.equal(listed()['db.acme.example'], nowhere, 'before its service is shared')
  t.equal(listed()['kafka1.acme.example'], address, 'nor after its share has ended')
})

t.test('a partner that shares ever more services gets a limited number of names', async t => {
  const { share, imports, listed } = await host(t)
  await imports('*', { name: 'db', callers: ['host'] })
  await Promise.all(Array.from({ length: 300 }, (_, i) => share(`a${i}`, 'acme')))
  await share('db', 'acme')
  t.equal(Object.keys(listed()).length, hostNameLimits.notImported + 1)
  t.ok(listed()['db.virtual.acme.consul'], 'the imported one is among them')
})

t.test('without an entry, a port works and its name does not', async t => {
  const { world, share, plan } = await host(t, [{ destinationName: 'db', destinationPeer: 'acme', localBindPort: 9000 }])
  await world.importedProxies('acme', 'db', [{ wan: '10.1.0.1' }])
  await share('db', 'acme')
  t.equal(plan().upstreams.get('db?peer=acme')!.problem, undefined)
  t.match(plan().names.get('db?peer=acme'), { upstream: undefined, refusal: { text: 'isthmus import db@acme --for host' } })
})
