// The importer sees the terms of its shares, and nothing else of the exporter's rules. Both clusters are real processes.
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import t from 'tap'
import type { ImportRow } from '../../../src/wire/sharing/imports.ts'
import { freePorts } from '../../support/free-ports.ts'
import { call, until } from '../../support/processes.ts'
import type { ClusterProcess } from '../../support/processes.ts'
import { eastName, exchange, startTwoClusters } from '../../support/scenes/two-clusters.ts'

t.setTimeout(600_000)
const [proxyPort, queryPort] = (await freePorts(2)) as [number, number]
const scene = await startTwoClusters({ proxyFlags: { web: ['--http-proxy', `127.0.0.1:${proxyPort}`] } })
t.teardown(() => scene.stop())
const { east, west, apiPort, dbPort } = scene
const web = `web@${eastName}`

const rowsOf = async (cluster: ClusterProcess) => (await cluster.api('GET', '/v1/isthmus/imports')).json as ImportRow[]
const awaitRow = (wanted: Partial<ImportRow>, cluster = east) =>
  until(`there is a row ${JSON.stringify(wanted)}`, async () =>
    (await rowsOf(cluster)).find(row => Object.entries(wanted).every(([key, value]) => row[key as keyof ImportRow] === value)),
  )
const awaitBody = (text: RegExp, port = apiPort, path = '/') =>
  until(`a call says ${text}`, () => call(port, path).then(answer => text.test(answer.text) && answer))

async function run(cluster: ClusterProcess, ...args: string[]): Promise<string> {
  const { code, stdout, stderr } = await cluster.cli(...args)
  if (code !== 0 && args[0] !== 'check' && args[0] !== 'why') throw new Error(`isthmus ${args.join(' ')} failed: ${stdout}${stderr}`)
  return stdout + stderr
}

await t.test('import lists the paths, methods, quota and expiry, and check warns a week before', async t => {
  await run(west, 'share', 'api', '--with', web, '--path', '/v1', '--method', 'GET', '--rate', '100/s', '--for', '8d')
  await awaitRow({ Service: 'api', Limits: '100/s' })
  t.match(await run(east, 'import'), /api@west +web +- +GET \/v1, GET \/v1\/\* +100\/s +20\d\d-/, 'the list has the terms')
  t.match(await run(east, 'why', 'web', 'api@west'), 'its terms for web: GET /v1', 'so has why')
  t.notMatch(await run(east, 'check'), 'the share expires', 'eight days are no reason to warn')
  await run(west, 'share', 'api', 'db', '--with', web, '--for', '6d', '--replace')
  await awaitRow({ Service: 'api', Access: 'all' })
  t.match(await run(east, 'check'), 'api@west for web, db@west for web: the share expires at', 'six are, once for both')
})

await t.test('the dialer sends its terms, too', async t => {
  await run(east, 'share', 'web', '--with', 'api@west')
  t.ok(await awaitRow({ Service: 'web', Peer: eastName, Caller: 'api', Share: 'active' }, west))
})

await t.test('a caller whose share has ended is told how, while others keep the export', async t => {
  await run(west, 'share', 'api', 'db', '--with', `other@${eastName}`)
  await run(west, 'unshare', 'api', 'db', '--with', web)
  const marked = async () => (await call(apiPort, '/')).headers['x-isthmus-share']
  t.match(await until('the response is marked', marked), /^west withdrew the share at 20/, 'in a header of the 403')
  const logged = async () => {
    await exchange(dbPort, 'x').catch(() => '')
    return /db@west closed the connection without a response: west withdrew/.test(east.proxies.get('web')!.log())
  }
  t.ok(await until('the sidecar logs the cause', logged), 'in the log, for TCP')
  t.match(await run(east, 'why', 'web', 'api@west'), 'it reports that west withdrew the share', 'and by why')
})

await t.test('that caller fails over while another target is healthy', async t => {
  const spare = createServer((_, response) => response.end('the spare'))
  await once(spare.listen(0, '127.0.0.1').unref(), 'listening')
  await east.proxy('spare', 'sidecar', '--as', 'api', '--port', String((spare.address() as AddressInfo).port), '--protocol', 'http')
  await east.api('PUT', '/v1/config', { Kind: 'service-defaults', Name: 'front', Protocol: 'http' })
  const Targets = [{ Service: 'api', Peer: 'west' }, { Service: 'api' }]
  await east.api('PUT', '/v1/config', { Kind: 'service-resolver', Name: 'front', Failover: { '*': { Targets } } })
  const url = 'http://front.virtual.consul/'
  t.ok(await awaitBody(/the spare/, proxyPort, url), 'the call skips the ended share')
  t.match(await run(east, 'why', 'web', url), /^allow: .*failed over to api$/m, 'why agrees')
  const Service = { Service: 'api', Peer: 'west', Failover: { Targets: [{ Datacenter: 'east' }] } }
  await east.api('POST', '/v1/query', { Name: 'near', Service })
  const Upstreams = [{ DestinationType: 'prepared_query', DestinationName: 'near', LocalBindPort: queryPort, Config: { protocol: 'http' } }]
  await east.api('PUT', '/v1/agent/service/register', {
    ID: 'web-2',
    Name: 'web',
    Port: 9,
    Connect: { SidecarService: { Proxy: { Upstreams } } },
  })
  await east.proxy('web-2', 'sidecar', '--for', 'web-2')
  t.ok(await awaitBody(/the spare/, queryPort), 'a prepared query skips it, too')
  await east.proxies.get('web-2')!.stop()
  await east.api('PUT', '/v1/agent/service/deregister/web-2')
  await east.proxies.get('spare')!.stop()
  t.ok(await awaitBody(/RBAC/, proxyPort, url), 'without the spare, the peer decides')
  await east.api('DELETE', '/v1/config/service-resolver/front')
})

await t.test('without an export, the call says whether the share expired or was withdrawn', async t => {
  await run(west, 'share', 'api', '--with', web, '--replace')
  await run(east, 'import', 'api@west', '--for', 'web')
  await awaitRow({ Service: 'api', Caller: 'web', Share: 'active' })
  await run(west, 'unshare', 'api')
  t.equal((await awaitBody(/west withdrew the share/)).status, 403, 'the port stays open to say so')
  t.ok(await awaitBody(/west withdrew the share/, proxyPort, 'http://api.virtual.west.consul/'), 'a call by name says it')

  // A share that expires before the importer has heard of its time counts as withdrawn, so a slow machine gets a longer one.
  for (const seconds of [2, 8, 32]) {
    await run(west, 'share', 'api', '--with', web, '--for', '1h')
    await until('the new share works', async () => (await call(apiPort, '/')).status === 200)
    await run(west, 'share', 'api', '--with', web, '--for', `${seconds}s`)
    if ((await awaitBody(/the share expired|withdrew/)).text.includes('expired')) break
  }
  t.match((await awaitBody(/renew it/)).text, /the share expired at 20.*ask the operator of west to renew it/, 'an expiry is named')
  t.match(await run(east, 'why', 'web', 'api@west'), 'west does not export api to us: the share expired', 'by why, too')
  t.match(await run(east, 'check'), 'its upstream api@west: the share expired', 'and by check')
  await run(east, 'unimport', 'api@west')
  await run(east, 'import', 'a*@west', '--for', 'web')
  await run(east, 'import', 'api@west', '--for', 'web')
  t.equal((await run(east, 'check')).match(/api@west.*the share expired/g)?.length, 1, 'once, also under a pattern')
  await east.restartAgent()
  t.match(await run(east, 'import', 'api@west'), /api@west +web +- +expired/, 'the importer remembers it')
})

await t.test('the terms have no denial, secret, other peer or unshared service', async t => {
  const header = [{ Name: 'x-secret-name', Exact: 'secret-value' }]
  const Permissions = [
    { Action: 'deny', HTTP: { PathPrefix: '/secret-admin' } },
    { Action: 'allow', HTTP: { PathPrefix: '/open', Header: header } },
  ]
  await scene.export(['api'])
  await scene.intentions('secret-service', [{ Name: 'web', Peer: eastName, Action: 'allow' }])
  await scene.intentions('api', [
    { Name: 'web', Peer: eastName, Permissions, Description: 'secret note', ExpiresAt: '' },
    { Name: 'secret-intern', Peer: eastName, Action: 'deny' },
    { Name: 'secret-rival', Peer: 'north', Action: 'allow' },
    { Name: 'secret-local', Action: 'allow' },
  ])
  await awaitRow({ Service: 'api', Access: '/open* (by header)' })
  t.notMatch(JSON.stringify(await rowsOf(east)), /secret|north/)
})

await t.test('the exporter can hide its terms, and a client that drops the field does not undo that', async t => {
  await west.api('PUT', '/v1/config', { Kind: 'mesh', HideTermsFromPeers: true })
  await awaitRow({ Service: 'api', Share: 'unknown' })
  t.match(await run(east, 'import'), 'west has sent no terms', 'the list says so')
  await west.api('PUT', '/v1/config', { Kind: 'mesh' })
  t.match((await west.api('GET', '/v1/config/mesh/mesh')).json, { HideTermsFromPeers: true }, 'a write without the field keeps it')
  await west.api('PUT', '/v1/config', { Kind: 'mesh', HideTermsFromPeers: false })
  t.ok(await awaitRow({ Service: 'api', Share: 'active' }), 'false sends them again')
})

await t.test('the list says what the terms cannot show', async t => {
  await scene.intentions('api', [{ Name: '*', Peer: eastName, Action: 'allow' }])
  await awaitRow({ Service: 'api', IsForAll: true })
  t.match(await run(east, 'import'), 'it may still deny single ones', 'a denial below a share with all')
  await run(west, 'peering', 'delete', '--name', eastName)
  await until('the peering has ended', async () => (await east.api('GET', '/v1/peering/west')).text.includes('TERMINATED'))
  t.match(await run(east, 'check'), /failed +The peering with west has ended, so no call passes/, 'check fails without the peering')
})
