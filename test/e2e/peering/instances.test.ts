// A caller chooses among a peer's instances on every way there, and a key changes nothing about access. RELEASED_BIN: an earlier release.
import { once } from 'node:events'
import { get } from 'node:http'
import { text } from 'node:stream/consumers'
import t, { type Test } from 'tap'
import { freePorts } from '../../support/free-ports.ts'
import { call, until } from '../../support/processes.ts'
import { startInstancesScene, type Programs } from '../../support/scenes/instances-scene.ts'

t.setTimeout(600_000)
const released = process.env['RELEASED_BIN']
const skip = !released && 'set RELEASED_BIN to the dist/bin/isthmus.js of an earlier build'
const scene = await startInstancesScene(t)

async function checkAlias(t: Test, { west, ports, write, share, served, sticky }: typeof scene): Promise<void> {
  const statusesAt = async (path: string) => [...new Set(await served(ports.alias, path))].join()
  await write(west, 'service-resolver', 'alias', { Redirect: { Service: 'api' } })
  await share(['alias'], { Paths: ['/v1', '/hold'] })
  await sticky(ports.alias, '/v1')
  t.equal(await statusesAt('/admin'), '403', "the alias's paths apply at every instance, although the share of api has none")
  const [response] = await once(get({ host: '127.0.0.1', port: ports.alias, path: '/hold', headers: { 'x-user': 'a' } }), 'response')
  const held = text(response).catch(() => 'cut')
  await write(west, 'service-intentions', 'alias', { Sources: [{ Name: 'web', Peer: 'east', Action: 'deny' }] })
  await until('a denial of the alias applies at every instance', async () => (await statusesAt('/v1')) === '403')
  t.equal(await held, 'cut', 'the denial closes a call in flight')
  await t.resolves(sticky(), 'api itself stays open')
}

await t.test("an alias's paths and denial hold for calls with a key", t => checkAlias(t, scene))

await t.test('a user stays with one instance through a local gateway, and behind NAT', async t => {
  const { east, west, write, sticky, startGateway } = scene
  const direct = await sticky()
  await east.proxy('gateway', 'gateway', '--address', `127.0.0.1:${(await freePorts(1))[0]}`, '--drain-time', '0')
  await write(east, 'proxy-defaults', 'global', { Config: { protocol: 'http' }, MeshGateway: { Mode: 'local' } })
  const metrics = async () => (await call(east.adminPort('gateway'), '/metrics')).text
  await until('the local gateway has connections', async () =>
    /^isthmus_proxy_connections_total\S+ [1-9]/m.test(await sticky().then(metrics)),
  )
  t.strictSame(await sticky(), direct, 'through the local gateway')
  await west.proxies.get('gateway')!.stop()
  // No connection can be made to a multicast address.
  startGateway('--wan-address', '224.0.0.1:8443')
  await until('the way is reverse', async () => (await east.api('GET', '/v1/peering/west')).text.includes('"Outgoing":"reverse"'))
  t.strictSame(await sticky(), direct, 'over reverse sessions')
})

await t.test('the sidecars of an earlier release enforce an alias for calls with a key', { skip }, async t =>
  checkAlias(t, await startInstancesScene(t, { sidecars: released })),
)

// A peer may run an older release than the processes of one cluster may.
const peer = process.env['OLDER_BIN'] ?? released
const earlierParts: Record<string, Programs> = {
  exporter: { west: peer },
  importer: { east: peer },
  'gateway among newer proxies': { gateway: released },
  'caller with a newer agent': { web: released },
}
for (const [part, programs] of Object.entries(earlierParts)) {
  await t.test(`an earlier release works as the ${part}`, { skip }, async t => {
    const { served, spread } = await startInstancesScene(t, programs)
    await spread()
    for (let i = 0; i < 10; i += 1)
      t.ok(
        (await served()).every(each => each.startsWith('api-')),
        'no call fails',
      )
  })
}
