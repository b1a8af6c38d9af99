// `isthmus status` on both sides of a peering of real processes.
import t from 'tap'
import type { Status } from '../../../src/wire/views/status.ts'
import { call, until, type ClusterProcess } from '../../support/processes.ts'
import { eastName, exchange, startTwoClusters } from '../../support/scenes/two-clusters.ts'

t.setTimeout(600_000)
const scene = await startTwoClusters()
t.teardown(() => scene.stop())
const { east, west, apiPort, dbPort } = scene
const partnerOf = async (cluster: ClusterProcess) => ((await cluster.api('GET', '/v1/isthmus/status')).json as Status).Partners[0]!

await t.test('both sides show the terms, the port and the last call, for HTTP and TCP', async t => {
  await west.cli('share', 'api', '--with', `web@${eastName},idle@${eastName}`, '--for', '8d')
  await until('calls pass', async () => (await call(apiPort, '/')).status === 200 && (await exchange(dbPort, 'x')))
  await until('they are recorded', async () => {
    const rows = [...(await partnerOf(west)).Shares, ...(await partnerOf(east)).Imports]
    return rows.filter(row => row.LastCall && ['api', 'db'].includes(row.Service)).length === 4
  })
  const [exporter, importer] = await Promise.all([west.cli('status'), east.cli('status', 'west')])
  t.match(exporter.stdout, new RegExp(`^${eastName}: connected, last called \\S+ ago`, 'm'))
  t.match(exporter.stdout, /api +web +all +in 7d +\S+ ago/, 'the caller has a last call')
  t.match(exporter.stdout, /api +idle +all +in 7d +-/, 'another caller has none')
  t.match(importer.stdout, new RegExp(`api +web +all +in 7d +\\S+ ago +127.0.0.1:${apiPort}`))
  t.match(await east.cli('status', 'wset'), { code: 1, stderr: /no partner wset/ })
})

await t.test('a denied call is a warning', async t => {
  await west.cli('share', 'api', '--with', `web@${eastName}`, '--path', '/v1')
  await until('it is shown', async () => (await call(apiPort, '/')).status === 403 && (await partnerOf(west)).Problems.length > 0)
  t.match((await west.cli('status')).stdout, /Warning: .*web@/)
})

await t.test('an audited denial is shown as open, and an invitation with its expiry', async t => {
  const Sources = [{ Name: 'web', Peer: eastName, Action: 'deny' }]
  await west.api('PUT', '/v1/config', { Kind: 'service-intentions', Name: 'db', Meta: { 'isthmus-audit': 'true' }, Sources })
  await west.api('POST', '/v1/isthmus/invitations', { PeerName: 'zeta' })
  const { stdout } = await west.cli('status')
  t.match(stdout, /db +web +open: .*Warning: [^\n]*audit/s)
  t.match(stdout, /zeta: invited\n.*\n +The invitation expires in 6d/)
})

await t.test('a lost partner is a problem', async t => {
  await east.killAgent()
  await until('west notices', async () => (await partnerOf(west)).Problems[0]?.Kind === 'peer-silent')
  const { Partners } = JSON.parse((await west.cli('status', '--format', 'json')).stdout) as Status
  t.match(Partners, [{ State: 'disconnected', Problems: [{ Kind: 'peer-silent' }] }])
})

await t.test('--problems prints the problem of many partners once', async t => {
  const names = Array.from({ length: 200 }, (_, i) => `customer-${i}`)
  for (const PeerName of names) await west.api('POST', '/v1/isthmus/invitations', { PeerName, TTL: '1s' })
  const text = await until('all invitations have expired', async () => {
    const { stdout } = await west.cli('status', '--problems')
    return stdout.includes('Likewise for 199 more') && stdout
  })
  t.same(text.match(/expired unused/g), ['expired unused'])
  t.equal(new Set(text.match(/customer-\d+/g)).size, 200, 'each partner is named')
})
