// Requests that are in flight during a configuration change: they finish, unless the change revokes their permission.
import { once } from 'node:events'
import { createServer, type ServerResponse } from 'node:http'
import type { AddressInfo } from 'node:net'
import { setTimeout as delay } from 'node:timers/promises'
import t from 'tap'
import { ask1 } from '../../edge/scene.ts'
import { freePorts } from '../../support/free-ports.ts'
import { call, until } from '../../support/processes.ts'
import { eastName, registerWeb, startTwoClusters, westName } from '../../support/scenes/two-clusters.ts'

t.setTimeout(600_000)
/** With ISTHMUS_DEEP=1, requests also outlast the time that idle connections get. */
const holdMs = process.env['ISTHMUS_DEEP'] === '1' ? 22_000 : 300

t.test('a peer calls api, which redirects to a service that is not exported', async t => {
  const scene = await startTwoClusters()
  t.teardown(() => scene.stop())
  const { east, west, apiPort } = scene
  const held: ServerResponse[] = []
  const app = createServer((request, response) => {
    if (request.url === '/') return void response.end('v2')
    if (request.url === '/events') response.write('event ')
    held.push(response)
  })
  await once(app.listen(0, '127.0.0.1'), 'listening')
  t.teardown(() => app.close().closeAllConnections())
  const [otherPort, sidecarPort] = (await freePorts(2)) as [number, number]
  const write = (Kind: string, Name: string, members: object) => west.api('PUT', '/v1/config', { Kind, Name, ...members })
  const protocol = (Protocol: string) => write('proxy-defaults', 'global', { Config: { protocol: Protocol, local_request_timeout_ms: 0 } })
  const upstreamAt = (LocalBindPort: number) => registerWeb(east, [{ DestinationName: 'api', DestinationPeer: westName, LocalBindPort }])
  const unredirect = () => west.api('DELETE', '/v1/config/service-resolver/api')
  const text = (port = apiPort) =>
    call(port, '/').then(
      answer => answer.text,
      () => 'closed',
    )
  const leadsTo = (start: string, port = apiPort) =>
    until(`calls get ${start}`, async () =>
      (await Promise.all(Array.from({ length: 12 }, () => text(port)))).every(each => each.startsWith(start)),
    )
  const callerHas = (name: string) =>
    until(`the caller has ${name}`, async () => (await call(east.adminPort('web'), '/plan')).text.includes('"http"') === (name === 'http'))
  async function proxiesKnowApi(isKnown: boolean) {
    for (const port of [east.adminPort('web'), west.adminPort('gateway')])
      await until(
        `api is ${isKnown ? 'in' : 'gone from'} the plan`,
        async () => (await call(port, '/plan')).text.includes(`api.default.default.${eastName}`) === isKnown,
      )
  }
  /** West cuts the calls before east learns of it. Without the wait, the removal could reach the caller during the next case. */
  const unexport = () => scene.export(['db']).then(() => proxiesKnowApi(false))
  await protocol('http')
  await west.api('DELETE', '/v1/config/service-defaults/api')
  await east.api('PUT', '/v1/config', { Kind: 'service-resolver', Name: 'api', RequestTimeout: '1h' })
  const v2 = { Name: 'v2', Port: (app.address() as AddressInfo).port, Connect: { SidecarService: { Port: sidecarPort } } }
  await west.api('PUT', '/v1/agent/service/register', v2)
  await west.proxy('v2', 'sidecar', '--for', 'v2')

  /** Restores the set-up and starts a POST and an event stream. */
  async function begin(Protocol = 'http'): Promise<{ results: Promise<string[]> }> {
    held.length = 0
    await write('service-resolver', 'api', { Redirect: { Service: 'v2' } })
    await Promise.all([protocol(Protocol), upstreamAt(apiPort), scene.export(['api', 'db']), scene.allow('web', 'v2')])
    await proxiesKnowApi(true)
    await callerHas(Protocol)
    await leadsTo('v2')
    const results = ['/order', '/events'].map(path =>
      ask1(apiPort, 'api', path, {}, 'POST')
        .then(answer => (answer.status === 200 ? answer.text : 'cut'))
        .catch(() => 'cut'),
    )
    await until('the app has both', async () => held.length === 2)
    return { results: Promise.all(results) }
  }

  const changes = {
    async 'the redirect is deleted, and then unrelated intentions and exports change'() {
      await unredirect()
      await leadsTo('{')
      await scene.intentions(
        'v2',
        ['web', 'job'].map(Name => ({ Name, Peer: eastName, Action: 'allow' })),
      )
      await scene.export(['api', 'added'])
      // Beyond the time in which new requests are still accepted.
      await delay(2500)
    },
    'the upstream moves to another port': () => upstreamAt(otherPort).then(() => leadsTo('v2', otherPort)),
    'the last upstream of the peer is removed': () => registerWeb(east, []).then(() => leadsTo('closed')),
    async 'the protocol changes'() {
      await protocol('tcp')
      await callerHas('tcp')
    },
  }
  for (const [name, change] of Object.entries(changes)) {
    const { results } = await begin()
    await change()
    await delay(holdMs)
    for (const response of held) response.end('done')
    t.same(await results, ['done', 'event done'], name)
  }

  const overTcp = await begin('tcp')
  await changes['the redirect is deleted, and then unrelated intentions and exports change']()
  await delay(holdMs)
  held.find(each => !each.headersSent)!.end('done')
  await until('the client has the response', async () => held.some(each => each.req.socket.destroyed))
  await unexport()
  t.same(await overTcp.results, ['done', 'cut'], 'TCP connections outlast a deleted redirect, but not a removed export')

  const withoutInstance = await begin('tcp')
  await west.api('PUT', '/v1/agent/service/deregister/v2')
  await leadsTo('closed')
  await scene.export(['api', 'added'])
  // Longer than the time that a gateway gives a connection whose export may be gone.
  await delay(11_000)
  held.find(each => !each.headersSent)!.end('done')
  await until('the client has the response', async () => held.some(each => each.req.socket.destroyed))
  await unexport()
  t.same(await withoutInstance.results, ['done', 'cut'], 'they outlast the deregistration of the last instance, too')
  await west.api('PUT', '/v1/agent/service/register', v2)

  const deny = () => scene.intentions('v2', [{ Name: 'web', Peer: eastName, Action: 'deny' }])
  const whileDraining = (revoke: () => Promise<unknown>) => () =>
    unredirect()
      .then(() => leadsTo('{'))
      .then(revoke)
  const revocations = {
    'a deny': deny,
    'a removed export': unexport,
    'a deny during a drain': whileDraining(deny),
    'a removed export during a drain': whileDraining(unexport),
    async 'a deleted peering during a drain, which the peer does not learn of'() {
      await changes['the last upstream of the peer is removed']()
      await west.killAgent()
      await east.api('DELETE', `/v1/peering/${westName}`)
    },
  }
  for (const [name, revoke] of Object.entries(revocations)) {
    const { results } = await begin()
    await revoke()
    await until(`the app loses both after ${name}`, async () => held.every(each => each.destroyed))
    t.same(await results, ['cut', 'cut'], name)
  }
})
