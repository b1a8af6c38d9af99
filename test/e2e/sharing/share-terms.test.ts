// The expiry and limits of a share survive denials and renewals, and `whatif` and `check` report on them. With real processes.
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { connect, createServer, type AddressInfo } from 'node:net'
import t from 'tap'
import { freePorts } from '../../support/free-ports.ts'
import { ClusterProcess, until } from '../../support/processes.ts'
import { exchange, registerWeb } from '../../support/scenes/two-clusters.ts'

const [west, east] = [await ClusterProcess.startInsecure('west'), await ClusterProcess.startInsecure('east')]
t.teardown(() => Promise.all([west.stop(), east.stop()]))
const cli = (words: string) => west.cli(...words.split(' '))
function withFile(command: string, document: object) {
  writeFileSync(`${west.directory}/entry.json`, JSON.stringify(document))
  return cli(`${command} ${west.directory}/entry.json`)
}
const web = { Name: 'web', Peer: 'east', Action: 'allow' }
const intentions = (Name: string, ...sources: object[]) => ({
  Kind: 'service-intentions',
  Name,
  Sources: sources.map(each => ({ ...web, ...each })),
})
const write = (service: string, source: object) => west.api('PUT', '/v1/config', intentions(service, source))
const row = async (service: string) =>
  ((await west.api('GET', '/v1/isthmus/shares')).json as Record<string, string>[]).find(each => each['Service'] === service)!
const expired = (service: string) => until('it has expired', async () => (await row(service))['Access']!.startsWith('expired'))
const [past, future] = ['2020-01-01T00:00:00Z', '2999-01-01T00:00:00Z']

await t.test('a denial keeps the expiry and limits for a later allow', async t => {
  await cli('share books --with web@east --rate 5/s --for 30d')
  const shared = await row('books')
  const { Renewal: _renewal, Command: _command, Paths: _paths, Methods: _methods, ...restrictions } = shared
  for (const allow of [() => write('books', {}), () => cli('share books --with web@east')]) {
    await write('books', { Action: 'deny' })
    t.strictSame(await row('books'), { ...restrictions, State: 'denied', Access: 'denied' })
    await allow()
    t.strictSame(await row('books'), shared)
  }
})

await t.test('RateLimits survive a tool that reads an entry and writes it back without them', async t => {
  const entry = { Kind: 'service-defaults', Name: 'maps', Protocol: 'http' }
  const limited = { ...entry, RateLimits: { InstanceLevel: { RequestsPerSecond: 5 } } }
  const read = async () => (await west.api('GET', '/v1/config/service-defaults/maps')).json as Record<string, any>
  const rate = async () => (await read())['RateLimits']?.InstanceLevel?.RequestsPerSecond
  await west.api('PUT', '/v1/config', limited)
  t.match((await withFile('config write', { ...(await read()), RateLimits: undefined })).stderr, /keeps RateLimits.*RateLimits = \{\}/)
  t.equal(await rate(), 5, 'they are kept')
  await withFile('config write', { ...(await read()), RateLimits: {} })
  t.equal(await rate(), undefined, 'an empty value removes them')
  await west.api('PUT', '/v1/config', limited)
  t.match((await withFile('config write', entry)).stderr, /this removes RateLimits/)
  t.equal(await rate(), undefined, 'so does a new entry without them, as in Consul')
})

await t.test('a denial never lapses into access', async t => {
  await write('maps', { ExpiresAt: past })
  await expired('maps')
  await write('maps', { Action: 'deny' })
  await write('maps', {})
  t.match(await row('maps'), { Access: /^expired/ }, 'denied after the expiry')
  await write('news', { Action: 'deny', ExpiresAt: past })
  await expired('news')
  await write('news', {})
  t.match(await row('news'), { Access: /^expired/ }, 'denied before the expiry')
  for (const service of ['maps', 'news']) {
    await cli(`unshare ${service} --with web@east`)
    t.has(await row(service), { State: 'denied', Access: 'denied' }, 'unshare leaves a denial without the expired terms')
    await write(service, {})
    t.not((await row(service))['Access'], 'all', 'a later allow without an expiry opens nothing')
  }
})

await t.test('a renewal by file keeps the limits, and says how to restore the export', async t => {
  await cli('share films --with web@east --rate 5/s')
  await write('films', { ExpiresAt: past })
  await expired('films')
  const renewal = intentions('films', { ExpiresAt: future })
  const advice = 'does not restore the export of films to east; run: isthmus share films --with web@east'
  t.match((await withFile('whatif', renewal)).stdout, advice)
  const address = `--http-addr 127.0.0.1:${west.ports.http}`
  t.match((await withFile(`config write ${address}`, renewal)).stderr, `${advice} ${address}`)
  await cli('share films --with web@east')
  t.has(await row('films'), { Access: 'all', Exported: true, ExpiresAt: future, Limits: '5/s' })
  await write('films', { ExpiresAt: past })
  await expired('films')
  await cli('services export --name films --consumer-peers east')
  t.notMatch((await withFile('config write', renewal)).stderr, 'restore the export')
})

await t.test('whatif lists the restrictions that a change removes or alters', async t => {
  const defaults = { Kind: 'service-defaults', Name: 'shop', Protocol: 'http' }
  const rate = { RequestsPerSecond: 5 }
  const RateLimits = { InstanceLevel: { ...rate, Routes: [{ ...rate, PathPrefix: '/a' }] } }
  await west.api('PUT', '/v1/config', { ...defaults, MaxInboundConnections: 9, RateLimits })
  await cli('peering limit --name north --connections 900')
  await write('shop', { ExpiresAt: future, Limits: { ...rate, MaxConcurrentRequests: 2 } })
  await write('toys', { Name: '*', Limits: rate })
  const change = {
    write: [defaults, intentions('shop', { ExpiresAt: '', Limits: { MaxConcurrentRequests: 2 } }), intentions('toys', { Name: '*' }, {})],
    delete: [{ Kind: 'mesh', Name: 'mesh' }],
  }
  const expected = [
    'mesh/mesh: this removes the limits of the peer north (900 connections)',
    'service-defaults/shop: this removes MaxInboundConnections (9)',
    'service-defaults/shop: this removes the rate limit (5/s)',
    'service-defaults/shop: this removes the rate limit of /a* (5/s)',
    'service-intentions/shop: this changes the limits of web@east from 5/s, 2 concurrent to 2 concurrent',
    `service-intentions/shop: this removes the expiry of web@east (${future})`,
    'service-intentions/toys: this removes the limits of web@east (5/s)',
  ]
  const notesIn = (text: string) => text.match(/\S+: this .*/g)?.toSorted()
  t.strictSame(notesIn((await withFile('whatif', change)).stdout), expected)
  t.strictSame(notesIn((await withFile('whatif --format json', change)).stderr), expected)
  const { Notes } = (await west.api('POST', '/v1/isthmus/whatif', change)).json as { Notes: string[] }
  t.strictSame(notesIn(Notes.join('\n')), expected)
  t.equal(notesIn((await withFile('whatif', intentions('shop', {}))).stdout), undefined, 'omitted ones are kept')
})

await t.test('check names a TCP quota and a dead gateway', async t => {
  const [gatewayPort, port] = (await freePorts(2)) as [number, number]
  const app = createServer(socket => socket.on('error', () => {}).pipe(socket))
  await once(app.listen(0, '127.0.0.1').unref(), 'listening')
  const gateway = await west.proxy('gateway', 'gateway', '--address', `127.0.0.1:${gatewayPort}`)
  await west.proxy('db', 'sidecar', '--as', 'db', '--port', String((app.address() as AddressInfo).port), '--drain-time', '0')
  const token = (await west.api('POST', '/v1/peering/token', { PeerName: 'east' })).json as object
  await east.api('POST', '/v1/peering/establish', { PeerName: 'west', ...token })
  await cli('unshare --peer east')
  await cli('share db --with web@east --rate 1/h')
  await registerWeb(east, [{ DestinationName: 'db', DestinationPeer: 'west', LocalBindPort: port }])
  await east.proxy('web', 'sidecar', '--for', 'web', '--drain-time', '0')
  await until('db responds', async () => (await exchange(port, 'x')) === 'x')
  const checked = (cluster: ClusterProcess, pattern: RegExp) =>
    until(`check prints ${pattern}`, async () => {
      const { stdout } = await cluster.cli('check')
      if (!pattern.test(stdout)) throw new Error(stdout)
      return stdout
    })
  const calls = setInterval(
    () =>
      connect(port, '127.0.0.1')
        .on('error', () => {})
        .resume()
        .write('x'),
    100,
  ).unref()
  t.match(await checked(west, /quota/), /warning +The proxy of db .* the quota of a caller in calls with east.*\n +next: .*raise --rate/)
  t.match(await checked(east, /without a response/), /without a response.*a quota/)
  clearInterval(calls)

  await gateway.stop('SIGKILL')
  const report = await checked(west, /gateway .* is down/)
  t.match(report, /failed +The gateway mesh-gateway is down/)
  const remote = await checked(east, /has no healthy mesh gateway[^]*proxies and traffic\n +ok/)
  t.match(remote, 'no other problem')
})
