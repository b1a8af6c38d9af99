// A client of HTTP/1.1 calls a service that speaks HTTP/2 only: its messages are written anew for either side, and the settings of the upstream hold.
import { connect } from 'node:net'
import t from 'tap'
import { call, metricOf, until } from '../../support/scenes/proxy-scene.ts'
import { startProtocolScene } from '../../support/scenes/protocol-scene.ts'
import { RawClient } from '../http1/harness.ts'
import { startApp, startHttp2Scene } from './scene.ts'

t.test('requests, bodies and answers pass in both directions', async t => {
  const seen: { method: string; path: string; headers: Record<string, unknown>; body: string }[] = []
  const app = await startApp((stream, headers) => {
    let body = ''
    stream.setEncoding('latin1').on('data', (text: string) => (body += text))
    stream.on('end', () => {
      const { ':method': method = '', ':path': path = '', ...others } = headers
      seen.push({ method, path, headers: others, body })
      if (path === '/empty') stream.respond({ ':status': 204 }, { endStream: true })
      else if (path === '/length') {
        stream.respond({ ':status': 200, 'content-length': 5 })
        stream.end('hello')
      } else if (path === '/trailers') {
        stream.respond({ ':status': 200 }, { waitForTrailers: true })
        stream.on('wantTrailers', () => stream.sendTrailers({ 'x-sum': '1' }))
        stream.end('hi')
      } else {
        stream.additionalHeaders({ ':status': 103, link: 'a' })
        stream.respond({ ':status': 201, 'set-cookie': ['a=1', 'b=2'] })
        stream.end(method === 'HEAD' ? undefined : 'x'.repeat(Number(headers['x-size'] ?? 3)))
      }
    })
  })
  const scene = await startHttp2Scene(app.port, { protocol: 'http2' })
  t.teardown(async () => {
    await scene.close()
    app.close()
  })
  const client = new RawClient(scene.port)
  client.send('GET /length?a=b HTTP/1.1\r\nHost: api.example\r\nCookie: c=d\r\nConnection: x-hop\r\nX-Hop: 1\r\n\r\n')
  client.send('GET /length HTTP/1.1\r\nHost: api\r\n\r\n')
  await client.until('hello')
  t.match(client.take(), /^HTTP\/1\.1 103 \r\nlink: a\r\n\r\nHTTP\/1\.1 201 \r\n[^]*HTTP\/1\.1 200 \r\ncontent-length: 5\r\n[^]*hello$/)
  t.match(seen[0], { method: 'GET', path: '/length?a=b', headers: { ':authority': 'api.example', cookie: 'c=d', 'x-hop': undefined } })
  client.send('GET /trailers HTTP/1.1\r\nHost: api\r\n\r\n')
  t.match(await client.until('x-sum'), /transfer-encoding: chunked\r\n\r\n2\r\nhi\r\n0\r\nx-sum: 1\r\n\r\n$/)
  client.take()
  client.send('POST / HTTP/1.1\r\nHost: api\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n2\r\nde\r\n0\r\n\r\n')
  t.match(await client.until('0\r\n\r\n'), /set-cookie: a=1\r\nset-cookie: b=2\r\n/)
  t.match(seen.at(-1), { method: 'POST', body: 'abcde', headers: { 'transfer-encoding': undefined } })
  client.socket.destroy()
  const large = await call(scene.port, '/', { method: 'POST', body: 'y'.repeat(3_000_000), headers: { 'x-size': '5000000' } })
  t.same(large.status, 201, 'the status is forwarded')
  t.same(large.body.length, 5_000_000, 'the whole response body arrives')
  t.same(seen.at(-1)!.body.length, 3_000_000, 'the app gets the whole request body')
  t.match(await call(scene.port, '/empty'), { status: 204, body: '' })
  t.match(await call(scene.port, '/', { method: 'HEAD' }), { status: 201, body: '' })
  const slow = connect({ port: scene.port, host: '127.0.0.1' }, () => slow.end('GET /length HTTP/1.0\r\n\r\n'))
  let heard = ''
  slow.setEncoding('latin1').on('data', (text: string) => (heard += text))
  await until(() => heard.endsWith('hello'))
  const pieces = new RawClient(scene.port)
  for (const piece of ['G', 'ET /len', 'gth HTTP/1.1', '\r\nHost: api\r\n', '\r\n']) {
    pieces.send(piece)
    await new Promise(resolve => setTimeout(resolve, 5))
  }
  await pieces.until('hello')
  pieces.socket.destroy()
  const webSocket = await call(scene.port, '/', { headers: { connection: 'upgrade', upgrade: 'WebSocket' } })
  t.match(webSocket, { status: 501, body: 'WebSockets need a service with the protocol http or tcp' })
  t.equal(await metricOf(scene.web, 'isthmus_proxy_failures_total\\{[^}]*reason="unsupported-upgrade"[^}]*\\}'), 1)
  const nonsense = new RawClient(scene.port)
  nonsense.send('SSH-2.0-x\r\n')
  t.equal(await nonsense.end(), '', 'what is no request is told nothing')
})

t.test('limits, retries and ejection hold for it as well', async t => {
  const router = { NumRetries: 2, RetryOnStatusCodes: [503] }
  const { servers, port } = await startProtocolScene(t, 'http2', [
    { Kind: 'service-router', Name: 'api', Routes: [{ Match: { HTTP: { PathPrefix: '/' } }, Destination: router }] },
  ])
  let calls = 0
  for (const each of servers) each.behave = path => (path === '/never' || ++calls % 3 !== 0 ? 503 : 200)
  for (let i = 0; i < 3; i += 1) t.equal((await call(port, '/')).status, 200)
  t.equal(calls, 9)
  t.equal((await call(port, '/never')).status, 503)
  servers[0]!.behave = () => 'break'
  for (const each of servers.slice(1)) each.behave = () => 200
  for (let i = 0; i < 6; i += 1) t.equal((await call(port, '/')).status, 200, 'a broken connection is retried')
})
