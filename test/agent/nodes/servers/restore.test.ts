/** A backup is restored at any of several servers: the others follow, and each keeps what its own agent runs. */
import { createHash } from 'node:crypto'
import { buffer } from 'node:stream/consumers'
import t from 'tap'
import { addToKeyFile, readKeyFile } from '../../../../src/agent/state/store/cluster-key.ts'
import { Seal } from '../../../../src/agent/state/store/seal.ts'
import { agentParts } from '../../../support/scenes/agent-parts.ts'
import { severalServers, type OneOfSeveral } from '../../../support/scenes/several-servers.ts'
import { eventually } from '../../../support/until.ts'

const servicesOf = ({ parts }: OneOfSeveral) => [...parts.localAgent.services().keys()].sort()

t.test('several servers take over the cluster of one, restored at a server that does not lead', async t => {
  const [saved, cluster] = [await agentParts(), await severalServers()]
  t.teardown(() => Promise.all([saved.close(), cluster.close()]))
  await saved.parts.kv.put('a', Buffer.from('1'))
  await saved.parts.localAgent.registerService({ name: 'web', port: 80 })
  const archive = await buffer((await saved.parts.backup.save()).archive)
  const [one, two, three] = [await cluster.start('one'), await cluster.start('two'), await cluster.start('three')]
  await one.parts.localAgent.registerService({ name: 'api', port: 80 })
  const { file } = two.parts.backup.key
  addToKeyFile(file, readKeyFile(saved.parts.backup.key.file)!)
  const keyProof = new Seal(readKeyFile(file)!).prove(createHash('sha256').update(archive).digest())
  t.same(await two.parts.backup.restore([archive], { keyProof, isManagement: false }), [])
  t.equal(two.parts.servers.isLeading, true, 'its work begins anew with the restored data')
  for (const { parts } of [one, two, three]) {
    await eventually(() => parts.ca.trustDomain === saved.parts.ca.trustDomain && parts.servers.leader?.node === 'two')
    t.match(parts.tables.kv('a').value, { value: 'MQ==' })
    t.same(
      parts.tables.nodes().value.map(({ node }) => node),
      ['one', 'three', 'two'],
    )
    t.ok(await parts.ca.issueLeaf('web'))
  }
  t.same([one, two, three].map(servicesOf), [['api'], ['web'], []], 'the servers run api, web and nothing, in this order')
  t.equal(three.parts.tables.instances('web').value.length, 1)
  t.equal(three.parts.tables.instances('api').value.length, 1)
})

t.test('a backup of one server that is restored at another leaves each what it runs', async t => {
  const cluster = await severalServers()
  t.teardown(() => cluster.close())
  const [one, two] = [await cluster.start('one'), await cluster.start('two')]
  await one.parts.localAgent.registerService({ name: 'web', port: 80 })
  const archive = await buffer((await one.parts.backup.save()).archive)
  await one.parts.localAgent.registerService({ name: 'later', port: 80 })
  await two.parts.localAgent.registerService({ name: 'api', port: 80 })
  t.same(await two.parts.backup.restore([archive]), [])
  t.same(servicesOf(one), ['later', 'web'], 'the first server keeps its services')
  t.same(servicesOf(two), ['api'], 'the second server keeps its service')
  for (const name of ['web', 'later', 'api']) await eventually(() => one.parts.tables.instances(name).value.length === 1)
})

t.test('new servers take the places of those that were saved', async t => {
  const [lost, cluster] = [await severalServers(), await severalServers()]
  t.teardown(() => Promise.all([lost.close(), cluster.close()]))
  const [saved, second] = [await lost.start('one'), await lost.start('two')]
  await saved.parts.localAgent.registerService({ name: 'web', port: 80 })
  await second.parts.localAgent.registerService({ name: 'api', port: 80 })
  await eventually(() => saved.parts.tables.instances('api').value.length === 1)
  const archive = await buffer((await saved.parts.backup.save()).archive)
  const one = await cluster.start('one')
  const { file } = one.parts.backup.key
  addToKeyFile(file, readKeyFile(saved.parts.backup.key.file)!)
  const keyProof = new Seal(readKeyFile(file)!).prove(createHash('sha256').update(archive).digest())
  t.match(await one.parts.backup.restore([archive], { keyProof, isManagement: false }), [
    /If that is lost, register them again: api on two\.$/,
  ])
  const before = one.parts.tables.node('two').value?.id
  const two = await cluster.start('two')
  t.equal(two.parts.config.nodeId, before)
  t.same(servicesOf(one), ['web'], 'the first server has its saved service')
  t.same(servicesOf(two), [], 'the second server has no services')
})
