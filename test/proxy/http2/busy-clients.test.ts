/** Honest clients and apps near the limits of HTTP/2: many streams, many cancellations, few streams allowed, long targets. */
import { once } from 'node:events'
import { constants, type ClientHttp2Session, type ServerOptions } from 'node:http2'
import t, { type Test } from 'tap'
import { call } from '../../support/scenes/proxy-scene.ts'
import { eventually } from '../../support/until.ts'
import { ask, openSession, startApp, startHttp2Scene } from './scene.ts'

/** The app never answers `/silent`, and echoes the body of other requests. */
async function start(t: Test, options: ServerOptions = {}, limits = {}) {
  const seen = { open: 0 }
  const app = await startApp((stream, headers) => {
    seen.open += 1
    stream.on('close', () => (seen.open -= 1))
    if (headers[':path'] === '/silent') return
    stream.respond({ ':status': 200 })
    stream.pipe(stream)
  }, options)
  const scene = await startHttp2Scene(app.port, { protocol: 'http2', limits })
  const session = openSession(scene.port)
  t.teardown(async () => {
    session.destroy()
    await scene.close()
    app.close()
  })
  await once(session, 'remoteSettings')
  return { seen, session, port: scene.port }
}

function open(session: ClientHttp2Session, count: number, path = '/') {
  return Array.from({ length: count }, () => session.request({ ':method': 'POST', ':path': path }).on('error', () => {}))
}

const statusesOf = (streams: ReturnType<typeof open>) =>
  Promise.all(streams.map(stream => new Promise(resolve => stream.on('response', head => resolve(head[':status'])))))

t.test('a connection of the app carries as many streams as its upstream allows requests, and may cancel them all', async t => {
  const { seen, session } = await start(t)
  if (!t.equal(session.remoteSettings.maxConcurrentStreams, 1024)) return
  const streams = open(session, 500)
  t.same(new Set(await statusesOf(streams)), new Set([200]))
  for (const stream of streams) stream.destroy()
  await eventually(() => seen.open === 0)
  t.equal((await ask(session, { ':path': '/' })).status, 200)
})

t.test('a client that gives up on many slow requests keeps its connection', async t => {
  const { seen, session } = await start(t, {}, { resetBurst: 5, earlyResetMs: 0 })
  const streams = open(session, 50, '/silent')
  await eventually(() => seen.open === 50)
  for (const stream of streams) stream.close(constants.NGHTTP2_CANCEL)
  await eventually(() => seen.open === 0)
  t.equal((await ask(session, { ':path': '/' })).status, 200)
})

t.test('too many early cancellations stop new streams, and end no request in progress', async t => {
  const { seen, session, port } = await start(t, {}, { resetBurst: 5, resetsPerSecond: 0, earlyResetMs: Infinity })
  const neighbour = openSession(port)
  t.teardown(() => neighbour.destroy())
  const lasting = [...open(session, 1), ...open(neighbour, 1)]
  await statusesOf(lasting)
  const streams = open(session, 50, '/silent')
  await eventually(() => seen.open === 52)
  for (const stream of streams) stream.close(constants.NGHTTP2_CANCEL)
  await once(session, 'goaway')
  await eventually(() => seen.open <= 2)
  t.same(await Promise.all(lasting.map(async stream => (await stream.end('alive').toArray()).join(''))), ['alive', 'alive'])
  t.equal((await ask(neighbour, { ':path': '/' })).status, 200)
})

t.test('an app that allows few streams on a connection gets a burst on more connections', async t => {
  const { session } = await start(t, { settings: { maxConcurrentStreams: 10 } })
  t.same(new Set(await statusesOf(open(session, 100))), new Set([200]))
})

t.test('a target of 50 KB is served, and a client of HTTP/1.1 is told when its target is too long', async t => {
  const { session, port } = await start(t)
  const path = `/?${'a'.repeat(50_000)}`
  t.equal((await ask(session, { ':path': path })).status, 200)
  t.equal((await call(port, path)).status, 200)
  t.equal((await call(port, path + path)).status, 414)
})
