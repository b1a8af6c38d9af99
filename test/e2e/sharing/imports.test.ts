// The importer's consent, with real processes. The peer allows every caller, so only the imports of east can refuse a call.
import type { RevocationRow } from '../../../src/wire/sharing/revocations.ts'
import { once } from 'node:events'
import { writeFile } from 'node:fs/promises'
import { connect, type Socket } from 'node:net'
import { join } from 'node:path'
import t from 'tap'
import { freePorts } from '../../support/free-ports.ts'
import { call, cliPath, start, until, within } from '../../support/processes.ts'
import { exchange, startTwoClusters } from '../../support/scenes/two-clusters.ts'

t.setTimeout(600_000)
const scene = await startTwoClusters()
t.teardown(() => scene.stop())
const { east, apiPort, dbPort } = scene
const write = (entry: object) => east.api('PUT', '/v1/config', entry)
const status = async (port: number, path = '/') => (await call(port, path)).status
const [redirect, failover, routed, query, proxyPort, edge, edgeHealth, store] = (await freePorts(8)) as [...Ports, ...Ports]
type Ports = [number, number, number, number]

async function run(...args: string[]): Promise<string> {
  const { code, stdout, stderr } = await east.cli(...args)
  if (code !== 0) throw new Error(`isthmus ${args.join(' ')} failed: ${stdout}${stderr}`)
  return stdout + stderr
}

/** Resolves once db has answered on the connection. */
async function openTunnel(port: number): Promise<{ socket: Socket; closed: Promise<unknown> }> {
  const socket = connect(port, '127.0.0.1').on('error', () => {})
  const closed = new Promise(resolve => socket.once('close', resolve))
  socket.write('x')
  await within('db answers', once(socket, 'data'))
  return { socket, closed }
}

async function connectReply(host: string): Promise<string> {
  const socket = connect(proxyPort, '127.0.0.1')
  socket.write(`CONNECT ${host}:1 HTTP/1.1\r\nHost: ${host}:1\r\n\r\n`)
  const [reply] = (await once(socket, 'data')) as [Buffer]
  socket.destroy()
  return reply.toString()
}

await Promise.all(['api', 'db'].map(name => scene.allow('*', name)))
const peered = { Service: 'api', Peer: 'west' }
for (const Name of ['alias', 'spare', 'front']) await write({ Kind: 'service-defaults', Name, Protocol: 'http' })
await write({ Kind: 'service-resolver', Name: 'alias', Redirect: peered })
await write({ Kind: 'service-resolver', Name: 'store', Redirect: { Service: 'db', Peer: 'west' } })
await write({ Kind: 'service-resolver', Name: 'spare', Failover: { '*': { Targets: [peered] } } })
await write({
  Kind: 'service-router',
  Name: 'front',
  Routes: [{ Match: { HTTP: { PathPrefix: '/' } }, Destination: { Service: 'alias' } }],
})
await write({
  Kind: 'ingress-gateway',
  Name: 'edge',
  Listeners: [{ Port: edge, Protocol: 'http', Services: [{ Name: 'alias', Hosts: ['*'] }] }],
})
await east.api('POST', '/v1/query', { Name: 'near', Service: { Service: 'api', Failover: { Targets: [{ Peer: 'west' }] } } })
const Upstreams = [
  ...Object.entries({ alias: redirect, spare: failover, front: routed, store }).map(([DestinationName, LocalBindPort]) => ({
    DestinationName,
    LocalBindPort,
  })),
  { DestinationType: 'prepared_query', DestinationName: 'near', LocalBindPort: query, Config: { protocol: 'http' } },
]
await east.api('PUT', '/v1/agent/service/register', { Name: 'shop', Port: 9, Connect: { SidecarService: { Proxy: { Upstreams } } } })
await east.proxy('shop', 'sidecar', '--for', 'shop', '--http-proxy', `127.0.0.1:${proxyPort}`)
await east.proxy('edge', 'gateway', '--kind', 'ingress', '--name', 'edge', '--address', `127.0.0.1:${edgeHealth}`)

const ways: Record<string, [port: number, path?: string]> = {
  'a listed upstream': [apiPort],
  'a redirect': [redirect],
  'a failover': [failover],
  'a route': [routed],
  'a prepared query': [query],
  'a call by name': [proxyPort, 'http://api.virtual.west.consul/'],
  'an ingress gateway': [edge],
}

await t.test('the first import refuses every unlisted caller, by every way', async t => {
  for (const [way, at] of Object.entries(ways)) await until(`${way} works without an entry`, async () => (await status(...at)) === 200)
  const tunnel = await openTunnel(dbPort)
  t.match((await east.cli('unimport', 'api@west')).stderr, /every local service may call it/, 'there is nothing to withdraw yet')
  const said = await run('import', 'api@west', '--for', 'billing')
  t.match(said, /Now refused: every call to west that imported-services\/west does not list/, 'it says what the entry does')
  for (const [caller, service] of [
    ['web', 'api'],
    ['web', 'db'],
    ['shop', 'api'],
    ['edge', 'api'],
  ])
    t.match(said, `isthmus import ${service}@west --for ${caller}`, `it names ${caller}, which loses ${service}`)
  t.match(said, 'Confirmed by 3 proxies', 'the callers confirm')
  await within('the open connection is closed', tunnel.closed)
  const served = scene.apiApp.requests()
  for (const [way, at] of Object.entries(ways)) {
    if (way !== 'a failover') t.equal(await status(...at), 403, `${way} is refused at once`)
  }
  t.not(await status(failover), 200, 'a failover does not reach the peer')
  t.match((await call(apiPort, '/')).text, 'isthmus import api@west --for web', 'the response has the command')
  t.match(await connectReply('db.virtual.west.consul'), /^HTTP\/1.1 403/, 'CONNECT is refused')
  t.equal(await status(proxyPort, 'http://db.virtual.west.consul/'), 403, 'so is a request to a tcp service')
  await t.rejects(exchange(dbPort, 'x'), 'a TCP connection is reset')
  t.equal(scene.apiApp.requests(), served, 'the peer got no request')
})

await t.test('why explains the refusal, and its command allows the call', async t => {
  for (const [caller, destination] of [
    ['web', 'api@west'],
    ['shop', 'front'],
    ['edge', `http://localhost:${edge}/`],
  ] as const) {
    const report = JSON.parse((await east.cli('why', caller, destination, '--format', 'json')).stdout) as Record<string, string>
    t.match(report, { Verdict: 'deny', Code: 'not-imported' }, `${caller} is denied`)
    await run(...report['Next']!.split('isthmus ')[1]!.split(' '))
  }
  for (const [way, at] of Object.entries(ways)) t.equal(await status(...at), 200, `${way} works when the command has returned`)
})

await t.test('a refused failover target is skipped', async t => {
  const Targets = [{ Service: 'db', Peer: 'west' }, peered]
  await write({ Kind: 'service-resolver', Name: 'spare', Failover: { '*': { Targets } } })
  await run('import', 'api@west', '--for', 'shop', '--host', 'api.west.example')
  t.equal(await status(failover), 200, 'the next target gets the call')
})

await t.test('unimport ends in-flight calls, and only those of its caller', async t => {
  await run('import', 'db@west', '--for', 'web,shop')
  const [ofWeb, ofShop] = [await openTunnel(dbPort), await openTunnel(store)]
  const served = scene.apiApp.requests()
  const slow = call(apiPort, '/', { method: 'POST', headers: { 'content-length': '9' }, timeoutMs: 300_000 }).catch(() => undefined)
  await until('the request is in flight', () => Promise.resolve(scene.apiApp.requests() > served))
  t.match(await run('unimport', 'api@west', 'db@west', '--for', 'web'), 'Confirmed by 1 proxy', 'only web has to confirm')
  await within('its connection is closed', ofWeb.closed)
  t.not((await within('its request ends', slow))?.status, 200, 'its request fails')
  ofShop.socket.write('y')
  t.equal(String(await within('db answers shop', once(ofShop.socket, 'data'))), 'Y', 'the connection of shop stays')

  await write({ Kind: 'service-resolver', Name: 'store', Redirect: { Service: 'nowhere' } })
  await until('store leads elsewhere', async () => (await exchange(store, 'x').catch(() => '')) !== 'Xbye')
  t.notOk(ofShop.socket.destroyed, 'a changed redirect only drains the connection')
  await run('unimport', 'db@west')
  await within('unimport closes the draining connection', ofShop.closed)
})

await t.test('a program under run --as confirms, and is named if it does not', async t => {
  await run('import', 'db@west', '--for', 'job')
  const script = `require('net').connect(process.env.DB_WEST_PORT, '127.0.0.1').on('error', () => {}).on('data', () => console.log('open'))
    .on('close', () => console.log('closed')).write('x'); setInterval(() => {}, 1000)`
  const job = start(process.execPath, [cliPath, 'run', '--as', 'job', '--upstream', 'db@west', '--', process.execPath, '-e', script], {
    ISTHMUS_HTTP_ADDR: `127.0.0.1:${east.ports.http}`,
  })
  t.teardown(() => job.stop())
  await until('its connection is open', () => Promise.resolve(/^open$/m.test(job.log())))
  job.child.kill('SIGSTOP')
  const { code, stderr } = await east.cli('unimport', 'db@west').finally(() => job.child.kill('SIGCONT'))
  t.match(stderr, /Not confirmed: the sidecar of job/, 'the frozen proxy is named')
  t.equal(code, 1, 'the command fails')
  await until('it closes the connection when it runs again', () => Promise.resolve(/^closed$/m.test(job.log())))
})

/** Deletes an entry, after lifting the revocations of its peer. */
async function remove(name: string): Promise<string> {
  const { json } = await east.api('GET', '/v1/isthmus/revocations')
  for (const { Command } of (json as RevocationRow[]).filter(each => each.Peer === name)) await run(...Command.slice(1))
  return run('config', 'delete', '--kind', 'imported-services', '--name', name)
}

await t.test('nothing opens silently', async t => {
  await run('import', 'a*@west', '--for', '*')
  const covered = await east.cli('unimport', 'api@west', '--for', 'shop')
  t.match(covered.stdout + covered.stderr, /Still open: every local service may call a\*@west/, 'a wider import is named')
  t.match(covered, { code: 1, stderr: /A wider import still lets shop call api@west/ }, 'and the command fails')
  t.match(await east.cli('unimport', 'api@west'), { code: 1, stderr: /A wider import/ }, 'also if only a host is left of the import')
  t.match(await east.cli('unimport', '--peer', 'wset'), { code: 1, stderr: /no peering wset/ }, 'a mistyped peer is an error')
  t.match(await run('import', 'apj@west', '--for', 'web'), /does not share apj .*did you mean api/, 'a mistyped service gets a note')
  t.match(
    await east.cli('import', 'db@west', '--host', 'https://db.west.example', '--dry-run'),
    { code: 1, stderr: /without a scheme/ },
    'a dry run refuses what a write would',
  )
  t.match((await east.cli('unimport', 'api@west', '--for', 'shpo')).stderr, /no such caller shpo/, 'a mistyped caller is an error')
  await run('unimport', '--peer', 'west')
  t.match(await run('import'), 'api.west.example', 'the host stays, so that it does not fall back to DNS')
  t.match(await run('unimport', 'api@west', '--host', 'api.west.example'), /Still open: api.west.example no longer leads/, 'until removed')
  t.equal(await status(apiPort), 403, 'the empty entry stays')
  t.match(await run('config', 'delete', '--kind', 'imported-services', '--name', 'west'), /stays closed/, 'a deletion lifts no revocation')
  t.match(await remove('west'), /Still open: every local service may now call west/, 'deleting it is reported')
  t.equal(await status(apiPort), 200, 'and opens the peer')
  await run('unimport', '--peer', '*')
  t.equal(await status(apiPort), 403, 'an empty * makes consent mandatory')
})

await t.test('why and check understand an import whose caller or peer is not registered', async t => {
  await run('import', 'api@west', 'api@wset', '--for', 'nightly')
  t.match((await east.cli('why', 'nightly', 'api@west')).stdout, 'lets nightly call api@west', 'why knows a caller under run --as')
  t.match((await east.cli('check')).stdout, /peer wset\n.*no such peering/, 'check names a mistyped peer')
  for (const name of ['west', 'wset']) await remove(name)
})

await t.test('a connection that stays allowed survives a new entry, the withdrawal of another import, and the deletion', async t => {
  await remove('*')
  const { socket, closed } = await openTunnel(dbPort)
  await run('import', 'api@west', 'db@west', '--for', 'web')
  await run('unimport', 'api@west')
  await remove('west')
  socket.write('y')
  t.equal(String(await Promise.race([once(socket, 'data'), closed])), 'Y')
  socket.destroy()
})

await t.test('an import from all peers outlives the first import from one, until that peer is excepted', async t => {
  const forAll = ['import', 'db@*', '--for', 'web', '--all-peers']
  const why = async () => JSON.parse((await east.cli('why', 'web', 'db@west', '--format', 'json')).stdout) as Record<string, string>
  const isOpen = async () => (await exchange(dbPort, 'x').catch(() => '')) === 'Xbye'
  await run('import', 'db@*', '--for', 'web')
  t.match(
    await run('import', 'api@west', '--for', 'web'),
    "isthmus import 'db@*' --for web --all-peers",
    'a plain db@* ends, and names the flag',
  )
  t.notOk(await isOpen(), 'it has ended')
  await run(...forAll)
  const tunnel = await openTunnel(dbPort)
  t.match(await run('import'), /db@west +web \(from all peers\)/, 'the list shows it')
  t.match((await east.cli('why', 'web', 'db@west')).stdout, 'imported-services/* lets web call db@west', 'why names its entry')
  const bare = { Kind: 'imported-services', Name: '*' }
  const file = join(east.directory, 'all-peers.json')
  await writeFile(file, JSON.stringify(bare))
  t.match(await run('whatif', file), /web -> db@west.*\n {2}- unknown.*\n {2}\+ deny/, 'whatif shows its removal at a peer with an entry')

  t.match(await run('unimport', 'db@west'), 'Confirmed by 1 proxy', 'only its caller has to confirm')
  await within('unimport closes the connection', tunnel.closed)
  t.equal(await status(apiPort), 200, "the peer's own import stays")
  await write(bare)
  t.match(await run(...forAll), 'these exceptions stay: db@west', 'neither a write that omits the exception nor a repeated import ends it')
  t.notOk(await isOpen(), 'the peer stays closed')
  t.match(await run('import'), 'db@* for web does not apply to west', 'the list names it')
  await run(...(await why())['Next']!.split('isthmus ')[1]!.split(' '))
  t.ok(await isOpen(), 'the command of why reopens it')

  await run('config', 'delete', '--kind', 'imported-services', '--name', 'west')
  await run('import', 'api@*', '--for', 'web')
  await run('unimport', 'db@west', '--for', 'web')
  t.same([await isOpen(), await status(apiPort)], [false, 200], 'an exception does not end the plain imports from *')
  await run('import', 'db@west', '--all-peers')
  await run('unimport', '--peer', 'west')
  t.notOk(await isOpen(), 'unimport --peer closes it')
  await run('import', 'db@west', '--all-peers')
  await run('unimport', '--peer', '*')
  t.notOk(await isOpen(), "so does unimport --peer '*'")
  for (const name of ['west', '*']) await remove(name)
})

await t.test('whatif, check, the audit log and offboard know the imports', async t => {
  await run('import', 'api@west', '--for', 'web')
  const checked = (await east.cli('check')).stdout
  t.match(checked, 'api@west is reachable', 'check probes an imported service as one of its callers')
  t.match(checked, 'web may not call its upstream db@west: no import allows it', 'it names a refused upstream')
  t.notMatch(checked, /may lack an intention/, 'and does not blame the peer')
  const entry = { Kind: 'imported-services', Name: 'west', Services: [{ Name: 'api', Callers: ['shop'] }] }
  const file = join(east.directory, 'imports.json')
  await writeFile(file, JSON.stringify(entry))
  const preview = await run('whatif', file)
  t.match(preview, /web -> api@west GET \/\n {2}- unknown.*\n {2}\+ deny/, 'whatif shows who loses access')
  t.match(preview, /shop -> alias GET \/\n {2}- deny.*\n {2}\+ unknown/, 'and who gains it, through a redirect')
  t.match((await east.api('POST', '/v1/isthmus/whatif', { Write: [entry] })).json, { Breaks: true }, 'so does the preview of the UI')
  t.match(await run('audit', 'imported-services', 'west', '--limit', '1'), /create imported-services west[^]*web/, 'the change is audited')
  await run('import', 'db@*', '--for', 'web', '--all-peers')
  t.match(await run('peering', 'offboard', '--name', 'west'), 'imported-services/west: its callers', 'offboard removes the callers')
  t.match(await run('import'), 'db@* for web does not apply to west', 'and excepts the name from the imports from all peers')
  t.match(await run('audit', 'imported-services', '*', '--limit', '1'), /offboard[^]*Exceptions[^]*west/, 'which is audited')
})
