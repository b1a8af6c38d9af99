/** Indexes over a crash that undoes early writes, and with so many deletions that their floors are merged. */
import { cpSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { Catalog } from '../../../../src/agent/state/catalog/catalog.ts'
import { openStore } from '../../../../src/agent/state/catalog/open-store.ts'
import { Tables } from '../../../../src/agent/state/catalog/tables/tables.ts'
import type { CheckServiceNode } from '../../../../src/mesh/catalog/service.ts'
import { silentLogger } from '../../../../src/lib/log.ts'
import { catalogScene } from '../../../support/scenes/catalog-scene.ts'
import { temporaryDirectory } from '../../../support/temporary-directory.ts'

async function opened(t: Test, dir: string) {
  const store = await openStore({ dir, logger: silentLogger() })
  const tables = await Tables.open(store)
  t.teardown(async () => {
    tables.close()
    await store.close()
  })
  return { store, tables, catalog: new Catalog({ store, tables, datacenter: 'dc1' }) }
}

t.test('a crash that undoes an early write leaves the index of its topics above it, and other indexes as they were', async t => {
  const dirs = [0, 1].map(() => temporaryDirectory('floors')) as [string, string]
  const { tables, catalog } = await opened(t, dirs[0])
  await catalog.register({ node: 'n1', address: '10.0.0.1', service: { service: 'web', port: 1 } })
  const [instance] = tables.instances('web').value as [CheckServiceNode]
  await catalog.replaceImported('east', 'web', [instance], 1)
  const local = tables.instances('web').index
  cpSync(join(dirs[0], 'store', 'data.mdb'), join(dirs[1], 'store', 'data.mdb'))
  // The copy is what a crash before the next commit leaves.
  const written = catalog.replaceImported('east', 'web', [instance, { ...instance, node: { ...instance.node, node: 'n2' } }], 1)
  while (tables.instances('web', 'east').value.length < 2) await new Promise(resolve => setImmediate(resolve))
  const seen = tables.instances('web', 'east').index
  await written

  const after = await opened(t, dirs[1])
  t.equal(after.tables.instances('web', 'east').value.length, 1)
  const imported = after.tables.instances('web', 'east').index
  t.ok(imported > seen, `${imported} after ${seen}`)
  t.equal(after.tables.instances('web').index, local)
  await after.catalog.register({ node: 'n1', address: '10.0.0.1', service: { service: 'db', port: 1 } })
  t.equal(after.tables.instances('web', 'east').index, imported)
  t.ok(after.tables.instances('db').index > imported)
  const again = await Tables.open(after.store)
  t.equal(again.instances('web', 'east').index, imported)
  again.close()
})

t.test('floors of thousands of deleted names are merged, and no index falls or differs after a restart', async t => {
  const scene = await catalogScene()
  t.teardown(() => scene.close())
  const names = Array.from({ length: 1200 }, (_, i) => `s${i}`)
  const change = (names: string[]) => ({
    register: names.map(service => ({ node: 'n1', address: '10.0.0.1', service: { service, port: 1 } })),
  })
  await scene.catalog.register({ node: 'n1', address: '10.0.0.1', service: { service: 'web', port: 1 } })
  await scene.catalog.register({ node: 'n1', address: '10.0.0.1', service: { id: 'web2', service: 'web', port: 1 } })
  await scene.catalog.deregister({ node: 'n1', serviceId: 'web2' })
  const web = scene.tables.instances('web').index
  await scene.catalog.change(change(names.slice(0, 600)))
  await scene.catalog.change(change(names.slice(600)))
  await scene.catalog.change({ deregister: names.map(serviceId => ({ node: 'n1', serviceId })) })
  for (let i = 0; i < 5000; i += 1000) {
    const keys = Array.from({ length: 1000 }, (_, k) => `floor/kv/k${i + k}`)
    await scene.store.txn({ ops: keys.map(key => ({ op: 'put', key, value: Buffer.from('{}') })) })
  }
  await scene.tables.current()
  const before = names.map(name => scene.tables.instances(name).index)
  const count = async () => (await scene.store.list('floor/')).entries.length
  t.ok((await count()) >= 5000)
  // Each write may merge what there is at its time.
  for (let i = 0; (await count()) > 50; i += 1) await scene.kv.put('any', Buffer.from(String(i)))
  const merged = names.map(name => scene.tables.instances(name).index)
  t.ok(merged.every((index, i) => index >= before[i]!))
  t.equal(scene.tables.instances('web').index, web)
  await scene.reopen()
  t.same(
    names.map(name => scene.tables.instances(name).index),
    merged,
  )
  t.equal(scene.tables.instances('web').index, web, 'a service that exists keeps its index')
})
