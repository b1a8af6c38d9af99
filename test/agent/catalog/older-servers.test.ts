// During a rolling update, no entry is stored that a server of an earlier release would misread.
import t from 'tap'
import { ConfigEntries } from '../../../src/agent/catalog/config-entries.ts'
import { ServiceDefaults } from '../../../src/mesh/config/config-entry.ts'
import { ImportedServices } from '../../../src/mesh/config/imported-services.ts'
import { ServiceIntentions } from '../../../src/mesh/config/intention-entry.ts'
import { catalogScene } from '../../support/catalog-scene.ts'

t.test('IgnoreCase is refused until all servers know it', async t => {
  const scene = await catalogScene()
  t.teardown(() => scene.close())
  const older = ['b']
  const entries = new ConfigEntries({ ...scene, datacenter: 'dc1', olderServers: () => older })
  const write = (ignoreCase: boolean) => {
    const permissions = [{ action: 'deny', http: { header: [{ name: 'a', exact: 'b', ignoreCase }] } }]
    return entries.write(ServiceIntentions.parse({ kind: 'service-intentions', name: 'api', sources: [{ name: 'web', permissions }] }))
  }
  await entries.write(ServiceDefaults.parse({ kind: 'service-defaults', name: 'api', protocol: 'http' }))
  t.ok(await write(false))
  await t.rejects(write(true), /servers b would misread IgnoreCase/)
  older.pop()
  t.ok(await write(true))
})

t.test('imported-services is refused until all servers enforce it, and a host has one meaning', async t => {
  const scene = await catalogScene()
  t.teardown(() => scene.close())
  const older = ['b']
  const entries = new ConfigEntries({ ...scene, datacenter: 'dc1', olderServers: format => (format > 5 ? older : []) })
  const write = (name: string, host: string) =>
    entries.write(ImportedServices.parse({ kind: 'imported-services', name, services: [{ name: 'api', hosts: [host] }] }))
  const destination = (host: string) =>
    entries.write(ServiceDefaults.parse({ kind: 'service-defaults', name: 'pay', destination: { addresses: [host], port: 443 } }))
  await t.rejects(write('west', 'api.example'), /servers b would not enforce imported-services/)
  older.pop()
  t.ok(await write('west', 'api.example'), 'it is stored once they are updated')
  await t.rejects(write('north', 'API.example'), /api@west and api@north/, 'another peer cannot have the host')
  await t.rejects(destination('api.example'), /imported-services\/west/, 'nor can a Destination')
  await destination('pay.example')
  await t.rejects(write('west', 'pay.example'), /service-defaults\/pay/, 'an import cannot have the host of a Destination')
})
