// The rules for writing and reading sameness groups.
import t from 'tap'
import { compileRules } from '../../../../src/mesh/acl/compile-rules.ts'
import { mayReadEntry, writePermissions } from '../../../../src/mesh/acl/entry-permissions.ts'
import { isGranted } from '../../../../src/mesh/acl/permission.ts'
import { parseRules } from '../../../../src/mesh/acl/rules.ts'
import { parseConfigEntry } from '../../../../src/mesh/config/config-entry.ts'
import { catalogScene } from '../../../support/scenes/catalog-scene.ts'

const scene = await catalogScene()
t.teardown(() => scene.close())

async function write(body: object): Promise<boolean> {
  const parsed = parseConfigEntry(body)
  if (!parsed.ok) throw new Error(parsed.text)
  return scene.configEntries.write(parsed.value)
}

const group = (Name: string, more: object) => ({ Kind: 'sameness-group', Name, ...more })

t.test('only one group is the default for failover', async t => {
  await write(group('one', { DefaultForFailover: true }))
  await t.rejects(write(group('two', { DefaultForFailover: true })), /first remove it from sameness-group\/one/)
  t.ok(await write(group('one', { DefaultForFailover: true, IncludeLocal: true })), 'the default group itself can change')
  await write(group('one', {}))
  const results = await Promise.allSettled(['two', 'three'].map(name => write(group(name, { DefaultForFailover: true }))))
  t.same(results.map(each => each.status).sort(), ['fulfilled', 'rejected'], 'of two simultaneous writes, one is refused')
})

t.test('a group is not deleted while an entry that names it is being written', async t => {
  await write(group('raced', {}))
  const results = await Promise.allSettled([
    write({ Kind: 'service-intentions', Name: 'api', Sources: [{ Name: 'web', SamenessGroup: 'raced', Action: 'deny' }] }),
    scene.configEntries.delete('sameness-group', 'raced'),
  ])
  t.same(results.map(each => each.status).sort(), ['fulfilled', 'rejected'], 'one of the two is refused')
})

t.test('an invalid member is named', async t => {
  const refusals: [object[], RegExp][] = [
    [[{ Peer: 'a', Partition: 'b' }], /Members\[0\]: set either Peer or Partition/],
    [[{ Peer: 'a' }, { Peer: 'a' }], /Members\[1\]: a is listed more than once/],
    [[{ Peer: '*' }], /"\*" is not a peer name/],
    [Array.from({ length: 1001 }, (_, i) => ({ Peer: `p${i}` })), /at most 1000 members/],
  ]
  for (const [Members, problem] of refusals) await t.rejects(write(group('wrong', { Members })), problem, problem.source)
})

t.test('a token that may read any service or intention may read groups, and only mesh:write changes them', async t => {
  const entry = parseConfigEntry(group('one', {}))
  if (!entry.ok) throw new Error(entry.text)
  const accessOf = (rules: string) => {
    const parsed = parseRules(rules)
    if (!parsed.ok) throw new Error(parsed.problem)
    const authorizer = compileRules('test', [parsed.rules], 'deny')
    const mayWrite = writePermissions(entry.value, 'default').every(each => isGranted(authorizer, each))
    return mayWrite ? 'write' : mayReadEntry(authorizer, 'sameness-group', 'one') ? 'read' : 'none'
  }
  t.equal(accessOf('key_prefix "" { policy = "write" }'), 'none')
  t.equal(accessOf('service "api" { policy = "read" }'), 'read')
  t.equal(accessOf('service_prefix "" { policy = "write"\nintentions = "write" }'), 'read')
  t.equal(accessOf('mesh = "write"'), 'write')
})
