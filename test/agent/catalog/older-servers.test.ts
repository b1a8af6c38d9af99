// During a rolling update, no entry is stored that a server of an earlier release would misread.
import t from 'tap'
import { ConfigEntries } from '../../../src/agent/catalog/config-entries.ts'
import { ServiceDefaults } from '../../../src/mesh/config/config-entry.ts'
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
