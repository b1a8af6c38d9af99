// Settings for transparent proxying that were stored when they had no effect.
import t from 'tap'
import { commit, putRecord } from '../../../../src/agent/state/catalog/commit.ts'
import { keys } from '../../../../src/agent/state/catalog/keys.ts'
import { dormantProblems } from '../../../../src/agent/operations/diagnostics/dormant-entries.ts'
import { managementAuthorizer } from '../../../../src/mesh/acl/authorizer.ts'
import { Mesh, ProxyDefaults } from '../../../../src/mesh/config/config-entry.ts'
import { ProxyConfig } from '../../../../src/mesh/catalog/service.ts'
import { captureSettings } from '../../../../src/mesh/plan/transparent.ts'
import { catalogScene } from '../../../support/scenes/catalog-scene.ts'

t.test('an entry of an earlier release opens nothing, and is reported until it is written again', async t => {
  const { store, tables, configEntries, close } = await catalogScene()
  t.teardown(close)
  const entry = ProxyDefaults.parse({ kind: 'proxy-defaults', mode: 'transparent', mutualTlsMode: 'permissive' })
  await configEntries.write(Mesh.parse({ kind: 'mesh', allowEnablingPermissiveMutualTls: true }))
  await commit(store, tables, () => ({ result: true, ops: [putRecord(keys.configEntry('proxy-defaults', 'global'), entry)] }))
  const settings = (mode: string) =>
    captureSettings(ProxyConfig.parse({ mode }), undefined, tables.configEntry('proxy-defaults', 'global').value).transparent
  const problems = () => [...dormantProblems(tables, managementAuthorizer)].map(each => each.kind)
  t.equal(settings(''), undefined, 'a dormant entry does not make a proxy transparent')
  t.equal(settings('transparent')?.isPermissive, false, 'a dormant entry does not make a transparent proxy permissive')
  t.strictSame(problems(), ['entry-dormant'], 'the dormant entry is reported')
  await configEntries.write(entry)
  t.equal(settings('')?.isPermissive, true, 'the entry applies once it is written again')
  t.equal(settings('direct'), undefined, 'a proxy in the mode direct stays direct')
  t.strictSame(problems(), [], 'the problem is gone')
})
