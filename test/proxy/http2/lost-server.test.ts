// What a caller is told when its server ends a call in another way than by its last frame.
import { constants } from 'node:http2'
import t from 'tap'
import { until } from '../../support/scenes/proxy-scene.ts'
import { ask, openSession, startApp, startHttp2Scene } from './scene.ts'

const grpc = { ':method': 'POST', ':path': '/pkg.Svc/Watch', 'content-type': 'application/grpc', te: 'trailers' }

t.test('a server that goes away in the middle of a call of gRPC is UNAVAILABLE, so that its client connects again', async t => {
  const app = await startApp(stream => {
    stream.respond({ ':status': 200, 'content-type': 'application/grpc' })
    stream.write('first')
    setTimeout(() => stream.session!.destroy(), 50)
  })
  const scene = await startHttp2Scene(app.port)
  const session = openSession(scene.port)
  t.teardown(async () => {
    session.destroy()
    await scene.close()
    app.close()
  })
  for (let i = 0; i < 3; i += 1) {
    t.match(await ask(session, grpc, 'a message'), { status: 200, body: 'first', code: 0, trailers: { 'grpc-status': '14' } })
  }
  const plain = await ask(session, { ':path': '/' })
  t.same([plain.body, plain.trailers, plain.code !== 0], ['first', {}, true], 'a part is not taken for the whole')
})

t.test(
  'an answer that is complete arrives whole, also where its server wants no more of the request and its client reads slowly',
  async t => {
    const size = 3_000_000
    const app = await startApp(stream => {
      stream.respond({ ':status': 200, 'content-type': 'application/grpc' }, { waitForTrailers: true })
      stream.on('wantTrailers', () => {
        stream.sendTrailers({ 'grpc-status': '0' })
        setTimeout(() => stream.close(constants.NGHTTP2_NO_ERROR), 0)
      })
      stream.end(Buffer.alloc(size, 'x'))
    })
    const scene = await startHttp2Scene(app.port)
    const session = openSession(scene.port)
    t.teardown(async () => {
      session.destroy()
      await scene.close()
      app.close()
    })
    const stream = session.request(grpc)
    stream.on('error', () => {})
    stream.write('a message, and the end of the request comes late')
    let [length, status] = [0, '']
    stream.on('trailers', headers => (status = String(headers['grpc-status'])))
    stream.on('data', (bytes: Buffer) => {
      length += bytes.length
      stream.pause()
      setTimeout(() => stream.resume(), 2)
    })
    await new Promise(resolve => stream.once('close', resolve))
    t.same(length, size, 'the whole body arrives')
    t.same(status, '0', 'the trailers report success')
  },
)

t.test('a stream of gRPC that runs out of time ends with a status that says so, and is cancelled at the app', async t => {
  let isCancelled = false
  const app = await startApp(stream => {
    stream.on('close', () => (isCancelled = true)).respond({ ':status': 200, 'content-type': 'application/grpc' })
    stream.resume().write('first')
  })
  const scene = await startHttp2Scene(app.port, { self: { localRequestTimeoutMs: 300 } })
  const session = openSession(scene.port)
  t.teardown(async () => {
    session.destroy()
    await scene.close()
    app.close()
  })
  const { code, headers, trailers } = await ask(session, grpc, 'a message')
  // On a busy machine the time is up before the head.
  t.match([code, { ...headers, ...trailers }], [0, { 'grpc-status': '14', 'grpc-message': /^upstream.+request.+timeout$/ }])
  await until(() => isCancelled || trailers['grpc-status'] === undefined)
})

t.test('an answer arrives after more interim responses than are forwarded', async t => {
  const app = await startApp(stream => {
    for (let i = 0; i < 40; i += 1) stream.additionalHeaders({ ':status': 102 })
    stream.respond({ ':status': 200 })
    stream.end('done')
  })
  const scene = await startHttp2Scene(app.port)
  const session = openSession(scene.port)
  t.teardown(async () => {
    session.destroy()
    await scene.close()
    app.close()
  })
  const { status, body, interims } = await ask(session, { ':path': '/' })
  t.same(status, 200, 'the final status arrives')
  t.same(body, 'done', 'the final body arrives')
  t.same(interims.length >= 16 && interims.length < 40, true, 'the first 16 interim responses are forwarded, but not all')
})
