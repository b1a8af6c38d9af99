// Access through a sameness group, with real processes: it is reported, named, revoked for one member, and restored from a backup.
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { connect } from 'node:net'
import { join } from 'node:path'
import t from 'tap'
import { freePorts } from '../../support/free-ports.ts'
import { call, type ClusterProcess, until } from '../../support/processes.ts'
import { eastName, registerWeb, startTwoClusters } from '../../support/scenes/two-clusters.ts'
import { temporaryDirectory } from '../../support/temporary-directory.ts'

t.setTimeout(600_000)
const scene = await startTwoClusters()
t.teardown(() => scene.stop())
const { east, west, apiPort, dbPort } = scene
const directory = temporaryDirectory('groups')

async function run(cluster: ClusterProcess, ...args: string[]): Promise<string> {
  const { code, stdout, stderr } = await cluster.cli(...args)
  return `${stdout}${stderr}exit ${code}`
}

function file(entry: object): string {
  const path = join(directory, 'entry.json')
  writeFileSync(path, JSON.stringify(entry))
  return path
}

const groupOf = (...peers: string[]) => ({ Kind: 'sameness-group', Name: 'eu', Members: peers.map(Peer => ({ Peer })) })
const write = (entry: object) => run(west, 'config', 'write', file(entry))
const statusOf = async (path = '/', port = apiPort) => (await call(port, path)).status
const passes = (path = '/', port = apiPort) => until(`${path} passes`, async () => (await statusOf(path, port)) === 200)
const ofGroup = { Name: 'web', SamenessGroup: 'eu', Action: 'allow' }
const exports = { Kind: 'exported-services', Name: 'default', Services: [{ Name: '*', Consumers: [{ SamenessGroup: 'eu' }] }] }

await t.test('an entry cannot name a missing group, and a named group cannot be deleted', async t => {
  t.match(await write(exports), /there is no sameness-group "eu"; write that entry first/)
  t.match(await write(groupOf('north')), /there is no peering north yet/, 'a member may precede its peering')
  await write(exports)
  for (const name of ['api', 'db']) await scene.intentions(name, [ofGroup])
  t.match(
    await run(west, 'config', 'delete', '--kind', 'sameness-group', '--name', 'eu'),
    /first remove it from exported-services\/default/,
  )
  const { json } = await west.api('GET', '/v1/config/service-intentions/api')
  t.match((json as any).Sources, [{ SamenessGroup: 'eu', Peer: undefined }], 'the API returns the written form')
  t.equal((json as any).Sources.length, 1)
})

await t.test('adding a member reports who gains what', async t => {
  t.not(await statusOf().catch(() => 0), 200, 'east is no member yet')
  t.match(await run(west, 'whatif', file(groupOf('north', eastName))), /web@partner-east.*api/, 'whatif predicts it')
  const said = await write(groupOf('north', eastName))
  for (const service of ['api', 'db']) t.match(said, new RegExp(`web@partner-east.* ${service}\\b`), `the report names ${service}`)
  await passes()
  t.match(await run(west, 'share'), /api +web@partner-east +all \(sameness group eu\)/, 'share names the group')
  t.match(await run(west, 'why', `web@${eastName}`, 'api'), /the intention names the sameness group eu/, 'why names the group')
  t.match(await run(west, 'audit'), /update sameness-group eu/, 'the audit log has the change')
  await run(west, 'snapshot', 'save', join(directory, 'backup'))
})

await t.test('unshare closes the share for one member, also against later sources of the group', async t => {
  t.match(await run(west, 'unshare', 'api', '--peer', eastName), /exit 0$/)
  t.equal(await statusOf(), 403)
  t.match(await run(west, 'share'), /api +web@north +all/, 'the other member keeps its share')
  const { json: entry } = await west.api('GET', '/v1/config/service-intentions/api')
  await scene.intentions('api', [...(entry as any).Sources, { ...ofGroup, Name: 'job' }])
  t.match(await run(west, 'share'), /api +job@partner-east +revoked/, 'a later source opens nothing for it')
  await run(west, 'share', 'api', '--with', `web@${eastName}`)
  await t.resolves(passes(), 'a share by name opens it again')
})

await t.test('removing a member closes its connections, and opens nothing that the group has held back', async t => {
  await run(west, 'unshare', 'api', '--peer', eastName, '--lift')
  const Permissions = [{ Action: 'allow', HTTP: { PathPrefix: '/v1' } }]
  await scene.intentions('api', [
    { Name: 'web', SamenessGroup: 'eu', Permissions },
    { Name: '*', Peer: eastName, Action: 'allow' },
  ])
  await passes('/v1')
  t.equal(await statusOf('/admin'), 403, "the group's source has the higher precedence")
  const held = connect(dbPort, '127.0.0.1').on('error', () => {})
  held.write('x')
  await once(held, 'data')
  const closed = once(held.resume(), 'close').catch(() => {})
  t.notMatch(await run(west, 'whatif', file(groupOf('north'))), /\+ allow/, 'whatif predicts no opening')
  const said = await write(groupOf('north'))
  t.match(said, /web@partner-east has lost its share of db[^]*exit 0$/)
  t.match(said, /this revokes api for web@partner-east/, 'the write names the stored revocation')
  await t.resolves(closed, 'the open connection is closed')
  t.equal(await statusOf('/admin'), 403, 'the wildcard does not take over')
  t.match(await write(groupOf('north', eastName)), /api for web@partner-east was revoked, and stays closed/, 'so does a return')
})

await t.test("a share after a revocation starts from the group's terms", async t => {
  await run(west, 'share', 'api', '--with', `web@${eastName}`)
  await passes('/v1')
  t.equal(await statusOf('/admin'), 403, 'the path rule still applies')
})

await t.test('entries that are saved with their revocations close the same access', async t => {
  await scene.intentions('api', [ofGroup])
  await run(west, 'unshare', 'api', '--peer', eastName)
  await run(west, 'config', 'list', '--output-dir', join(directory, 'saved'), '--with-revocations')
  await run(west, 'unshare', 'api', '--peer', eastName, '--lift')
  await passes()
  await run(west, 'config', 'write', join(directory, 'saved/service-intentions/api.json'))
  t.equal(await statusOf(), 403)
})

await t.test('a member that has lost all services gains none that its group gets later', async t => {
  await run(west, 'unshare', '--peer', eastName, '--lift')
  await scene.intentions('api', [ofGroup])
  t.match(await run(west, 'unshare', '--peer', eastName), /web@partner-east has lost its share of api/, 'it shows what ends')
  await scene.intentions('later', [ofGroup])
  const shares = await run(west, 'share')
  t.match(shares, /later +web@north +all/, 'the other member gains it')
  t.match(shares, /later +web@partner-east +revoked/)
  t.match(await run(west, 'why', `web@${eastName}`, 'api'), /the call was revoked[^]*unshare api --with web@partner-east --lift/)
})

await t.test('a backup restores the group, but not for a revoked member', async t => {
  t.match(await run(west, 'snapshot', 'restore', join(directory, 'backup')), /Stays closed: db for \S+@partner-east/)
  t.not(await statusOf('/admin').catch(() => 0), 200)
  await run(west, 'unshare', '--peer', eastName, '--lift')
  await t.resolves(passes('/admin'))
})

await t.test("a file's ended share is not called closed while the group allows its caller", async t => {
  const path = join(directory, 'access.yaml')
  for (const flags of [[], ['--lift']]) await run(west, 'unshare', 'db', '--with', `web@${eastName}`, ...flags)
  writeFileSync(path, `apps:\n  - name: db\n    shares:\n      - with: [web@${eastName}]\n`)
  t.match(await run(west, 'apply', path), /which has ended\. The sameness group eu allows that caller/)
})

await t.test('a plain name fails over to the default group, if the imports allow the caller', async t => {
  const [port] = (await freePorts(1)) as [number]
  await east.api('PUT', '/v1/config', { Kind: 'service-defaults', Name: 'api', Protocol: 'http' })
  await east.api('PUT', '/v1/config', { ...groupOf('west'), DefaultForFailover: true })
  await registerWeb(east, [{ DestinationName: 'api', LocalBindPort: port }])
  await passes('/', port)
  t.match(await run(east, 'why', 'web', 'api'), /api@west/, 'why follows the failover')
  const byName = await run(east, 'run', '--as', 'web', '--', 'curl', '-sSf', 'http://api.virtual.consul/')
  t.match(byName, /exit 0$/, 'a call by name needs no local registration of the service')
  await east.api('PUT', '/v1/config', { Kind: 'imported-services', Name: 'west', Services: [{ Name: 'api', Callers: ['job'] }] })
  t.not(await statusOf('/', port), 200, 'an import for another caller refuses it')
  const resolver = file({ Kind: 'service-resolver', Name: 'api', ConnectTimeout: '3s' })
  t.match(await run(east, 'config', 'write', resolver), /does not fail over to the default sameness group/, 'a first resolver warns')
})

await t.test('offboard removes the peer from its groups', async t => {
  t.match(await run(west, 'peering', 'offboard', '--name', eastName), /sameness-group\/eu: the member partner-east[^]*exit 0$/)
  t.match((await west.api('GET', '/v1/config/sameness-group/eu')).text, /"Members":\[\{"Peer":"north"\}\]/)
  t.notMatch(await run(west, 'share', '--format', 'json'), eastName, 'nothing is left for it')
})
