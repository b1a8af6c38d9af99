/** Sidecars whose jwt-provider has its keys at a URI: the start, a rotation, and tunnels that are open meanwhile. */
import { once } from 'node:events'
import type { ServerResponse } from 'node:http'
import { connect } from 'node:net'
import t from 'tap'
import { silentLogger } from '../../../src/lib/log.ts'
import { refreshTimes } from '../../../src/wire/jwt/key-refresher.ts'
import { setLimits } from '../../support/limits.ts'
import { keySet, providerWith, signingKey, startKeyServer, type SigningKey } from '../../support/key-server.ts'
import { call, sidecarSelf, source, startScene, until, westResources } from '../../support/scenes/proxy-scene.ts'
import { startSidecar } from '../../support/sidecars.ts'

const scene = await startScene()
t.teardown(() => scene.close())
const [one, two, three] = [signingKey('one'), signingKey('two'), signingKey('three')]
const sources = [{ ...source('web', 'allow', 'partner-east'), jwt: { providers: [{ name: 'login' }] } }]

t.test('a rotation lets the new key in, and ends the tunnels of the removed key only', async t => {
  // The first token may arrive before the first keys, and use up the rate limit.
  setLimits(t, refreshTimes as { unknownKeyMs: number }, { unknownKeyMs: 0 })
  const server = await startKeyServer(t, keySet(one, two))
  const port = scene.web.port('api?peer=west')!
  const status = async (key: SigningKey) => (await call(port, '/', { headers: { authorization: key.bearer() } })).status
  scene.west.tell('api-sidecar-proxy', [
    ['jwt-provider', 'login', providerWith({ Remote: { URI: server.uri } })],
    ['intentions', 'api', { sources }],
  ])
  await until(async () => (await call(port, '/')).status === 403 && server.requests.length > 0)
  await until(async () => (await status(one)) === 200)
  const tunnel = async (key: SigningKey) => {
    const socket = connect({ port, host: '127.0.0.1' }).on('error', () => {})
    t.teardown(() => socket.destroy())
    socket.write(`GET / HTTP/1.1\r\nhost: api\r\nauthorization: ${key.bearer()}\r\nconnection: upgrade\r\nupgrade: echo\r\n\r\n`)
    t.match(String(await once(socket, 'data')), /^HTTP\/1\.1 101 /)
    return socket
  }
  const [ofOne, ofTwo] = await Promise.all([tunnel(one), tunnel(two)])
  server.answer = keySet(two, three)
  t.same(await Promise.all([status(three), status(three)]), [200, 200], 'the first requests with the new key wait for the fetch')
  Object.assign(refreshTimes, { unknownKeyMs: 10_000 })
  t.same(await status(one), 403, 'the removed key is denied')
  t.same(await status(two), 200, 'the remaining key is still allowed')
  await until(() => ofOne.destroyed)
  ofTwo.write('still open')
  t.equal(String(await once(ofTwo, 'data')), 'still open')
})

t.test('a starting sidecar opens its public port after the first fetch, unless FetchAsynchronously is set', async t => {
  const held: ServerResponse[] = []
  const server = await startKeyServer(t, response => held.push(response))
  const start = async (proxyId: string, FetchAsynchronously: boolean) => {
    scene.west.tell(proxyId, [
      ...westResources(sidecarSelf('west', 'api', 'http', scene.apiApp.port, { proxyId }), scene, sources),
      ['jwt-provider', 'login', providerWith({ Remote: { URI: server.uri, RequestTimeoutMs: 60_000, FetchAsynchronously } })],
    ])
    const sidecar = await startSidecar({ proxyId, agent: { url: scene.west.url }, logger: silentLogger() })
    t.teardown(() => sidecar.close())
    return sidecar
  }
  const waiting = await start('waiting', false)
  await until(() => held.length === 1)
  t.same(waiting.port('public'), undefined, 'the public port is closed during the first fetch')
  t.same(await waiting.status.notReady(), ['loading the keys of jwt-providers'], 'the sidecar says what it waits for')
  held[0]!.writeHead(500).end()
  await waiting.serving()
  t.type(waiting.port('public'), 'number', 'also if the fetch has failed')
  await waiting.close()
  const before = held.length
  const eager = await start('eager', true)
  await until(() => held.length > before)
  t.notSame(await eager.status.notReady(), ['loading the keys of jwt-providers'])
  await eager.serving()
  await eager.close()
  await until(() => server.requests.every(each => each.socket.destroyed || each === server.requests[0]))
})
