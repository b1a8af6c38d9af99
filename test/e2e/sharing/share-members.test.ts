// `share --members` makes single instances callable by a peer, under the intention of their service. With real processes.
import { once } from 'node:events'
import { createServer, type AddressInfo } from 'node:net'
import t from 'tap'
import { freePorts } from '../../support/free-ports.ts'
import { until } from '../../support/processes.ts'
import { eastName, exchange, registerWeb, startTwoClusters } from '../../support/scenes/two-clusters.ts'

const scene = await startTwoClusters({ controlPlaneOnly: true })
t.teardown(() => scene.stop())
const { east, west } = scene
const cli = (words: string) => west.cli(...words.split(' '))
const share = (words: string) => cli(`share ${words} --with web@${eastName}`)
const entry = async (path: string) => (await west.api('GET', `/v1/config/${path}`, undefined, true)).json as Record<string, any> | undefined
const exported = async () => ((await entry('exported-services/default'))?.['Services'] ?? []).map((each: { Name: string }) => each.Name)

async function addBroker(name: string, Meta: object): Promise<void> {
  const app = createServer(socket => socket.on('error', () => {}).end(name)).listen(0, '127.0.0.1')
  await once(app.unref(), 'listening')
  const Port = (app.address() as AddressInfo).port
  await west.api('PUT', '/v1/agent/service/register', { ID: name, Name: 'kafka', Port, Meta, Connect: { SidecarService: {} } })
}
await addBroker('first', { member: 'kafka-0' })
await addBroker('second', { 'pod-name': 'kafka-1' })
const ports = await freePorts(2)
await registerWeb(
  east,
  ports.map((LocalBindPort, i) => ({ DestinationName: `kafka-${i}`, DestinationPeer: 'west', LocalBindPort })),
)
await Promise.all([
  west.proxy('gateway', 'gateway', '--address', `127.0.0.1:${scene.westGatewayPort}`),
  west.proxy('all', 'sidecar', '--all'),
  east.proxy('web', 'sidecar', '--for', 'web'),
])

await t.test('each name reaches its own instance, and handwritten subsets stay', async t => {
  const old = { Filter: 'Service.Meta.version == "1"' }
  await west.api('PUT', '/v1/config', { Kind: 'service-resolver', Name: 'kafka', Subsets: { old } })
  t.match((await share('kafka --members kafka-0,kafka-1')).stdout, '+ service-resolver/kafka-1: redirect to the subset kafka-1 of kafka')
  for (const [i, name] of ['first', 'second'].entries()) {
    await until(`kafka-${i} answers`, async () => (await exchange(ports[i]!, '')) !== '')
    for (let n = 0; n < 6; n++) t.equal(await exchange(ports[i]!, ''), name, `kafka-${i} is the ${name} instance`)
  }
  t.match((await entry('service-resolver/kafka'))!['Subsets'], { old })
  t.match((await share('kafka --members kafka-0,kafka-1')).stdout, 'Already shared')
  const { stdout } = await cli('share')
  t.match(stdout, `Members of kafka for ${eastName}: kafka-0, kafka-1`)
  t.notMatch(stdout, 'no intention', 'members have no rows of their own')
})

await t.test('a name that is in use is refused, and nothing is written', async t => {
  await west.api('PUT', '/v1/agent/service/register', { Name: 'ledger' })
  await west.api('PUT', '/v1/config', { Kind: 'service-resolver', Name: 'alias', Redirect: { Service: 'ledger' } })
  const refusals = { ledger: 'a service has that name', old: 'handwritten subset', alias: 'leads elsewhere', 'A"b': 'DNS label' }
  for (const [name, text] of Object.entries(refusals)) t.match(await share(`kafka --members kafka-9,${name}`), { code: 1, stderr: text })
  t.notOk(await entry('service-resolver/kafka-9'))
})

await t.test('check warns of an instance that is not a shared member, and of a member without an instance', async t => {
  await addBroker('third', { member: 'kafka-2' })
  t.match((await share('kafka --members kafka-3')).stderr, 'no instance of kafka is the member kafka-3')
  let report = ''
  await until('check names the instance', async () =>
    (report = (await cli('check')).stdout).includes('kafka-2 of kafka is not a shared member'),
  )
  t.match(report, `--with web@${eastName} --members kafka-2`)
  t.match(report, 'the member kafka-3 of kafka')
  t.notMatch(report, /kafka-[01]/, 'working members are not reported')
  t.equal((await cli('unshare kafka-3')).code, 0)
  t.strictSame(await exported(), ['kafka', 'kafka-0', 'kafka-1'])
})

await t.test('an expiry and unshare remove the exports of the members, and only a renewal restores them', async t => {
  await share('kafka --for 1s')
  await until('nothing is exported', async () => (await exported()).length === 0)
  t.match((await cli(`why web@${eastName} kafka-0`)).stdout, /expired at/, 'why explains a member by the expiry of its service')
  await share('kafka --for 1h')
  t.strictSame(await exported(), ['kafka', 'kafka-0', 'kafka-1'])
  await cli('unshare kafka')
  t.strictSame(await exported(), [])
  await share('kafka')
  t.strictSame(await exported(), ['kafka'])
})

await t.test('the members of an HTTP service get its protocol', async t => {
  await west.api('PUT', '/v1/config', { Kind: 'service-defaults', Name: 'search', Protocol: 'http' })
  t.equal((await share('search --members search-0')).code, 0)
  t.match(await entry('service-defaults/search-0'), { Protocol: 'http' })
})
