// Clients of HTTP/2 call an app of HTTP/1.1 through an edge gateway.
import { createHash, randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { constants } from 'node:http2'
import { createServer } from 'node:net'
import { text } from 'node:stream/consumers'
import { setTimeout as delay } from 'node:timers/promises'
import t from 'tap'
import { until } from '../support/processes.ts'
import { ask2, echo, startSimple } from './scene.ts'

const digest = (bytes: Buffer) => createHash('sha256').update(bytes).digest('hex')

t.test('bodies arrive whole in both directions, with a length or without, and each answer at its request', async t => {
  const { session } = await startSimple(t, (request, response) => {
    if (request.url === '/length') response.setHeader('content-length', request.headers['content-length']!)
    request.pipe(response)
  })
  const sizes = [0, 1, 16_384, 65_537, 3_000_000, ...Array.from({ length: 60 }, (_, i) => 1 + i * 997)]
  const same = await Promise.all(
    sizes.map(async (size, i) => {
      const body = randomBytes(size).fill(0, 0, Math.min(1, size))
      const framing = i % 2 === 0 ? { ':path': '/length', 'content-length': String(size) } : { ':path': '/' }
      return digest(Buffer.from((await ask2(session, { ':method': 'PUT', ...framing }, body)).text, 'latin1')) === digest(body)
    }),
  )
  t.same(
    same,
    sizes.map(() => true),
  )
})

t.test('the app gets a request that no parser can read as two', async t => {
  const urls: string[] = []
  const { session } = await startSimple(t, (request, response) => (urls.push(request.url!), echo('api')(request, response)))
  const inner = 'GET /smuggled HTTP/1.1\r\nhost: x\r\n\r\n'
  t.has((await ask2(session, { ':method': 'GET', ':path': '/1' }, inner)).seen, {
    body: inner,
    headers: { 'transfer-encoding': 'chunked' },
  })
  t.has((await ask2(session, { ':method': 'POST', ':path': '/2', cookie: ['a=1', 'b=2'], te: 'trailers' })).seen.headers, {
    'content-length': '0',
    cookie: 'a=1; b=2',
  })
  for (const length of ['0', '500'])
    await t.rejects(ask2(session, { ':method': 'POST', ':path': '/wrong', 'content-length': length }, inner))
  t.equal((await ask2(session, { ':method': 'POST', ':path': '/3', transfer_encoding: 'chunked' }, inner)).status, 400)
  t.equal((await ask2(session, { ':path': '/4' })).seen.url, '/4')
  t.same(
    urls.filter(url => url !== '/wrong'),
    ['/1', '/2', '/4'],
  )
})

t.test('every kind of response, and the request after it', async t => {
  const responses: Record<string, string> = {
    '/empty': 'HTTP/1.1 204 No Content\r\n\r\n',
    '/head': 'HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\n',
    '/hints':
      'HTTP/1.1 103 Early Hints\r\nlink: </a>\r\n\r\nHTTP/1.1 200 OK\r\ncontent-length: 2\r\nconnection: keep-alive\r\nkeep-alive: timeout=9\r\n\r\nok',
    '/trailers': 'HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\nset-cookie: a\r\nset-cookie: b\r\n\r\n2\r\nok\r\n0\r\nX-Sum: 7\r\n\r\n',
    '/close': 'HTTP/1.0 200 OK\r\n\r\nuntil the end',
    '/short': 'HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nhalf',
  }
  const app = createServer(socket =>
    socket
      .on('error', () => {})
      .on('data', bytes => {
        const path = bytes.toString().split(' ')[1]!
        socket.write(responses[path]!)
        if (path === '/close' || path === '/short') setTimeout(() => socket.end(), 20)
      }),
  )
  const { session } = await startSimple(t, app)
  const outcome = async (path: string) => {
    const stream = session.request({ ':path': path, ':method': path === '/head' ? 'HEAD' : 'GET' })
    const events: string[] = []
    stream.on('headers', head => events.push(String(head[':status'])))
    stream.on('response', head => events.push([head[':status'], ...(head['set-cookie'] ?? [])].join(' ')))
    stream.on('trailers', trailers => events.push(`x-sum ${String(trailers['x-sum'])}`))
    const body = await text(stream).catch(() => 'broken')
    return [...events, body].join(', ')
  }
  const seen: string[] = []
  for (const path of [...Object.keys(responses), '/empty']) seen.push(await outcome(path))
  t.same(seen, ['204, ', '200, ', '103, 200, ok', '200 a b, x-sum 7, ok', '200, until the end', '200, broken', '204, '])
})

t.test('a client that does not read stops the app; one that leaves ends its request', async t => {
  let written = 0
  let isClosed = false
  const piece = Buffer.alloc(64 * 1024)
  const { session } = await startSimple(t, (request, response) => {
    if (request.url === '/other') return response.end('other')
    const fill = () => {
      do written += piece.length
      while (response.write(piece))
    }
    return response
      .on('drain', fill)
      .on('close', () => (isClosed = true))
      .emit('drain')
  })
  const stream = session.request({ ':path': '/' }).pause()
  await once(stream, 'response')
  const standsStill = async () => {
    const before = written
    await delay(300)
    return written === before
  }
  await until('the app waits', standsStill)
  t.ok(written < 32 * 1024 * 1024, `${written} bytes`)
  const before = written
  stream.resume()
  await until('it goes on', async () => written > before + 1_000_000)
  stream.close(constants.NGHTTP2_CANCEL)
  await until('the app sees the end', async () => isClosed)
  t.equal((await ask2(session, { ':path': '/other' })).text, 'other')
})

t.test('an answer before the end of an upload arrives, and a login is shared with no other request', async t => {
  const loggedIn = new WeakSet<object>()
  const { session } = await startSimple(t, (request, response) => {
    if (request.method === 'PUT') return response.writeHead(413).end('too large')
    if (request.headers.authorization) loggedIn.add(request.socket)
    return response.end(String(loggedIn.has(request.socket)))
  })
  const stream = session.request({ ':method': 'PUT', ':path': '/' }).on('error', () => {})
  stream.write('first')
  t.match(await once(stream, 'response'), [{ ':status': 413 }])
  t.equal((await ask2(session, { ':path': '/', authorization: 'NTLM abc' })).text, 'true')
  const later: string[] = []
  for (let i = 0; i < 10; i++) later.push((await ask2(session, { ':path': '/' })).text)
  t.same(new Set(later), new Set(['false']))
})
