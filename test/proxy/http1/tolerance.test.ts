// What clients and apps send that is unusual and has one meaning: it is served, and written anew for the other side.
import { connect } from 'node:net'
import t from 'tap'
import { get, ok, raw } from './apps.ts'
import { bytes, once, parseRequest, parseResponse, RawClient } from './harness.ts'

const closing = 'Connection: close\r\n'

t.test('a target is forwarded as it was written', async t => {
  const seen: string[] = []
  const served = await raw(t, (socket, chunk) => {
    seen.push(chunk.split(' ')[1]!)
    socket.write(ok('app'))
  })
  const targets = ['/q?f={"a":1}', '/q?a<b>c', '/"quoted"/<x>', '/a\\b', '/a?b=c\\d', "/it's|^`{}"]
  for (const target of targets) t.match(await once(served.port, `GET ${target} HTTP/1.1\r\nHost: api\r\n${closing}\r\n`), /app$/)
  t.strictSame(seen, targets)
})

t.test('a request that names its host in another way has one Host on the next hop', async t => {
  const rows: [sent: string, host: string, forwarded: string][] = [
    ['GET /health HTTP/1.0\r\n\r\n', 'localhost', 'GET /health HTTP/1.1\r\nhost: localhost\r\n\r\n'],
    ['GET /a HTTP/1.0\r\nHost: api\r\n\r\n', 'api', 'GET /a HTTP/1.1\r\nHost: api\r\n\r\n'],
    ['GET http://other:81/a?b HTTP/1.1\r\nHost: api\r\n\r\n', 'other:81', 'GET /a?b HTTP/1.1\r\nhost: other:81\r\n\r\n'],
    ['GET http://other/ HTTP/1.0\r\n\r\n', 'other', 'GET / HTTP/1.1\r\nhost: other\r\n\r\n'],
    ['GET http://API/a HTTP/1.1\r\nHost: api\r\n\r\n', 'api', 'GET /a HTTP/1.1\r\nHost: api\r\n\r\n'],
  ]
  for (const [sent, host, forwarded] of rows) t.match(parseRequest([bytes(sent)]), { host, forwarded }, sent.slice(0, sent.indexOf('\r\n')))
})

t.test('an answer with LF alone, or with a status of its own, gets to the client as HTTP/1.1 is written', async t => {
  const rows: [answer: string, forwarded: string][] = [
    [
      'HTTP/1.0 200 OK\nContent-Type: text/plain\nContent-Length: 2\n\n',
      'HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nContent-Length: 2\r\n\r\n',
    ],
    ['HTTP/1.1 200 OK\r\nA: b\nContent-Length: 2\r\n\r\n', 'HTTP/1.1 200 OK\r\nA: b\r\nContent-Length: 2\r\n\r\n'],
    ['HTTP/1.1 799 Mine\r\nContent-Length: 2\r\n\r\n', 'HTTP/1.1 799 Mine\r\nContent-Length: 2\r\n\r\n'],
  ]
  for (const [answer, forwarded] of rows) {
    for (let cut = 1; cut < answer.length; cut += 1) {
      const pieces = [bytes(answer.slice(0, cut)), bytes(answer.slice(cut))]
      t.match(parseResponse(pieces), { forwarded, end: answer.length, contentLength: 2 }, `cut at ${cut}`)
    }
  }
  t.same(parseResponse([bytes('HTTP/1.1 200 OK\nContent-Length: 2\nContent-Length: 3\n\n')]), { refused: 'more than one content-length' })
  const served = await raw(t, socket => socket.write('HTTP/1.1 200 OK\nContent-Length: 2\n\nhi'))
  const client = new RawClient(served.port)
  for (let i = 0; i < 2; i += 1) {
    client.take()
    client.send(get())
    t.equal(await client.until('hi'), 'HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nhi')
  }
  client.socket.destroy()
})

t.test('spaces behind a chunk size are dropped from an answer, and refused in a request', async t => {
  const served = await raw(t, (socket, chunk) => {
    if (chunk.startsWith('GET')) socket.write('HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5  \r\nhello\r\n0 \r\n\r\n')
  })
  t.match(await once(served.port, `GET / HTTP/1.1\r\nHost: api\r\n${closing}\r\n`), /\r\n\r\n5\r\nhello\r\n0\r\n\r\n$/)
  t.match(
    await once(served.port, 'POST / HTTP/1.1\r\nHost: api\r\nTransfer-Encoding: chunked\r\n\r\n2 \r\nhi\r\n0\r\n\r\n'),
    /^HTTP\/1.1 400 .*invalid chunk size$/s,
  )
})

t.test('a client that ends its side right after its requests gets every answer', async t => {
  const served = await raw(t, (socket, chunk) => void setTimeout(() => socket.write(ok(chunk.split(' ')[1]!)), 50))
  const post = 'POST /post HTTP/1.1\r\nHost: api\r\nContent-Length: 2\r\n\r\nhi'
  for (const [sent, last, answers] of [
    [get('/one'), '/one', 1],
    [post, '/post', 1],
    [get('/a') + get('/b'), '/b', 2],
  ] as const) {
    const heard = await new Promise<string>(resolve => {
      let text = ''
      const socket = connect({ port: served.port, host: '127.0.0.1', allowHalfOpen: true }, () => socket.end(sent))
      socket.setEncoding('latin1').on('data', (piece: string) => (text += piece))
      socket.on('end', () => resolve(text))
    })
    t.ok(heard.endsWith(last), sent)
    t.equal(heard.split('HTTP/1.1 200').length - 1, answers)
  }
  const partial = new RawClient(served.port)
  partial.socket.end('POST / HTTP/1.1\r\nHost: api\r\nContent-Length: 9\r\n\r\nhi')
  t.equal(await partial.end(), '', 'a request that is not whole has no answer')
})

t.test('an app that answers before it has read the request, and closes, is heard', async t => {
  const answer = 'HTTP/1.1 413 Too Large\r\nConnection: close\r\nContent-Length: 3\r\n\r\nbig'
  for (const [name, text, told] of [
    ['with a length', answer, /^HTTP\/1.1 413 .*big$/s],
    ['to the end of the connection', 'HTTP/1.1 401 No\r\n\r\nwho', /^HTTP\/1.1 401 .*who/s],
  ] as const) {
    const served = await raw(t, (socket, chunk, nth) => {
      if (!chunk.startsWith('POST') || nth < 0) return
      // It never reads the rest: closing resets the connection.
      socket.pause()
      socket.end(text, () => socket.destroy())
    })
    for (let i = 0; i < 20; i += 1) {
      const client = new RawClient(served.port)
      const body = 'x'.repeat(300_000)
      // If the whole body arrives before the response, the proxy would otherwise keep the connection open.
      client.send(`POST / HTTP/1.1\r\nHost: api\r\n${closing}Content-Length: ${body.length}\r\n\r\n${body}`)
      t.match(await client.end(), told, `${name}, ${i}`)
    }
  }
})

t.test('a client that reads only after it has sent all of a large body gets an early answer', async t => {
  const served = await raw(t, (socket, chunk) => {
    if (chunk.startsWith('POST')) socket.write('HTTP/1.1 401 No\r\nContent-Length: 2\r\n\r\nno')
  })
  const client = new RawClient(served.port)
  client.socket.pause()
  const size = 20_000_000
  client.send(`POST / HTTP/1.1\r\nHost: api\r\nContent-Length: ${size}\r\n\r\n`)
  await new Promise<void>((resolve, reject) => {
    client.socket.on('error', reject)
    client.socket.write(Buffer.alloc(size), () => resolve())
  })
  client.socket.resume()
  t.match(await client.end(), /^HTTP\/1.1 401 .*no$/s)
})

t.test('an answer that repeats its framing field is forwarded with one, and its connection is not used again', async t => {
  for (const field of ['Transfer-Encoding: chunked\r\n', 'Content-Length: 2\r\n']) {
    const answer = `HTTP/1.1 200 OK\r\n${field}A: b\r\nA: b\r\n${field.toLowerCase()}\r\n`
    const forwarded = `HTTP/1.1 200 OK\r\n${field}A: b\r\nA: b\r\n\r\n`
    for (let cut = 1; cut < answer.length; cut += 1)
      t.has(parseResponse([bytes(answer.slice(0, cut)), bytes(answer.slice(cut))]), { forwarded, end: answer.length, keepAlive: false })
  }
})
