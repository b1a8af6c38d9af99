/** A deny that names text in a header, or a host, holds in HTTP/1.1 and HTTP/2 alike, over real sockets. */
import t from 'tap'
import { byteString } from '../../src/mesh/match/path.ts'
import { call, source, startScene, until } from '../support/scenes/proxy-scene.ts'
import { ask, openSession, startApp, startHttp2Scene } from './http2/scene.ts'

const permissions = [
  { action: 'deny', http: { pathPrefix: '/', header: [{ name: 'x-team', regex: 'équipe-.*' }] } },
  { action: 'deny', http: { pathPrefix: '/privé' } },
  { action: 'deny', http: { pathPrefix: '/', header: [{ name: 'Host', exact: 'Admin.example' }] } },
  { action: 'allow', http: { pathPrefix: '/' } },
]
const sources = [{ ...source('web', '', 'partner-east'), action: undefined, permissions }]
const requests: [path: string, team: string, status: number, host?: string][] = [
  ['/', 'team-1', 403, 'admin.example'],
  ['/', 'team-1', 403, 'ADMIN.example'],
  ['/', 'team-1', 403, 'admin.example:80'],
  ['/', 'team-1', 403, 'admin.example.'],
  ['/', 'team-1', 200, 'shop.example'],
  ['/', 'team-1', 200],
  ['/', byteString('équipe-1'), 403],
  ['/', '\xe9quipe-1', 403],
  ['/', byteString('éclair-1'), 200],
  ['/priv%C3%A9/x', 'team-1', 403],
  ['/priv%e9/x', 'team-1', 403],
  ['/prive/x', 'team-1', 200],
]

t.test('in HTTP/1.1', async t => {
  const scene = await startScene()
  t.teardown(() => scene.close())
  scene.west.tell('api-sidecar-proxy', [['intentions', 'api', { sources }]])
  const status = async (path: string, team: string, host = 'api') =>
    (await call(scene.web.port('api?peer=west')!, path, { headers: { 'x-team': team, host } })).status
  await until(async () => (await status('/priv%C3%A9', 'x')) === 403)
  for (const [path, team, expected, host] of requests) {
    t.equal(await status(path, team, host), expected, `${path} ${JSON.stringify(team)} ${host}`)
  }
})

t.test('in HTTP/2', async t => {
  const app = await startApp(stream => {
    stream.respond({ ':status': 200 })
    stream.end()
  })
  t.teardown(() => app.close())
  const scene = await startHttp2Scene(app.port, { protocol: 'http2' })
  t.teardown(() => scene.close())
  const session = openSession(scene.port)
  t.teardown(() => session.destroy())
  scene.tell(sources)
  const status = async (path: string, team: string, host = 'api') =>
    (await ask(session, { ':path': path, ':authority': host, 'x-team': team })).status
  await until(async () => (await status('/priv%C3%A9', 'x')) === 403)
  for (const [path, team, expected, host] of requests) {
    t.equal(await status(path, team, host), expected, `${path} ${JSON.stringify(team)} ${host}`)
  }
})
