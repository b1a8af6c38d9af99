// The operator sees which peer serves the calls, and which target or instance they avoid, with the cause and the next trial.
import t from 'tap'
import { viewsPath } from '../../../src/wire/views/ui-views.ts'
import { call, until } from '../../support/processes.ts'
import { startInstancesScene } from '../../support/scenes/instances-scene.ts'

t.setTimeout(300_000)
const { east, west, ports, statuses, write, addInstance, served, sticky } = await startInstancesScene(t)

/** Keeps calling until a command's output matches. */
const shows = (port: number, pattern: RegExp, ...command: string[]) =>
  until(`"${command.join(' ')}" shows ${pattern}`, async () => {
    await served(port)
    const { stdout } = await east.cli(...command)
    const found = pattern.exec(stdout.replaceAll(/\s+/g, ' '))
    if (!found) throw new Error(stdout)
    return found
  })

await t.test('a write warns of a peer that does not exist', async t => {
  const { headers } = await write(east, 'service-resolver', 'api', { Failover: { '*': { Targets: [{ Peer: 'wset' }] } } })
  t.match(JSON.stringify(headers), 'there is no peering wset yet', 'in the response')
  t.match((await east.cli('status')).stdout, /service-resolver\/api: there is no peering wset yet/, 'status keeps reporting it')
})

await t.test("another spelling of a peer's name reaches that peer, and breaks no other upstream", async t => {
  await sticky()
  await write(east, 'service-resolver', 'api', { Failover: { '*': { Targets: [{ Peer: 'West' }] } } })
  await t.resolves(sticky(ports.own), 'the failover works')
  await t.resolves(sticky(), 'so does the upstream that names the peer')
})

await t.test("the caller's own policy applies to a split that names the peer", async t => {
  await write(east, 'service-resolver', 'api', { LoadBalancer: { Policy: 'round_robin' } })
  await write(east, 'service-splitter', 'api', { Splits: [{ Weight: 100, Peer: 'west' }] })
  const isSpread = async () => {
    const calls = await Promise.all(Array.from({ length: 9 }, () => call(ports.own, '/', { headers: { 'x-user': 'one' } })))
    return new Set(calls.filter(({ status }) => status === 200).map(({ text }) => text)).size === 3
  }
  await t.resolves(until("one user's calls are spread", isSpread), "instead of the exporter's hash")
  await east.api('DELETE', '/v1/config/service-splitter/api')
})

await t.test('a left target is named, and its calls count for the peer that serves them', async t => {
  await write(east, 'service-resolver', 'api', { Failover: { '*': { Targets: [{ Peer: 'west' }] } } })
  await addInstance(east, 'local')
  await sticky()
  await until('the local instance serves', async () => (await served(ports.own)).every(each => each === 'local'))
  statuses['local'] = 503
  const left =
    /Calls from web to api have left api \(too many calls ended in 502, .*; (?:next trial in \d+s|the next call is a trial)\), and go to api@west/
  for (const command of [['status'], ['top', '--once'], ['why', 'web', 'api']])
    t.ok(await shows(ports.own, left, ...command), command.join(' '))
  t.notMatch((await east.cli('status')).stdout, 'fail at api@west', 'the errors are not blamed on the peer')
  t.ok(await shows(ports.own, /-> api [^>]* at api@west [\d.]*[1-9]/, 'top', '--once'), 'top has a row for the peer')
  // Not every report states the next trial, so calls continue until one does.
  const text = await until('the view has a trial', async () => {
    await served(ports.own)
    const view = await east.api('GET', `${viewsPath}?view=:${encodeURIComponent('traffic')}`)
    return view.text.includes('"NextTrialSeconds"') && view.text
  })
  t.match(text, /"ServedBy":\[\{"Service":"api","Peer":"west"/, 'the web UI gets the peer that serves')
  t.match(text, /"Avoided":\[\{"Target":"api","Peer":"","Cause":"errors","NextTrialSeconds":\d+/, 'and the left target')
})

await t.test("an ejected instance of a peer is named by a key that the peer's operator can look up", async t => {
  statuses['api-1'] = 500
  const ejected =
    /Calls from web to api@west avoid the instance (\w{12}) \(consecutive requests got a server error or no response; next trial in \d+s\)/
  const [, key] = await shows(ports.api, ejected, 'status')
  t.ok(await shows(ports.api, ejected, 'why', 'web', 'api@west'), 'why names it too')
  t.match(
    (await west.cli('why', 'web@east', 'api')).stdout,
    new RegExp(`/api-1-sidecar-proxy.* key ${key}`),
    'the advised command shows the instance',
  )
})
