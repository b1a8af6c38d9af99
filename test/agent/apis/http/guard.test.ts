/** Requests that the HTTP server must refuse, each named after the attack. */
import { execFileSync } from 'node:child_process'
import { existsSync, writeFileSync } from 'node:fs'
import { once } from 'node:events'
import { Agent, createServer, request as httpRequest } from 'node:http'
import { connect, createServer as createListener, type AddressInfo } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t from 'tap'
import { isLocal } from '../../../../src/agent/apis/http/guard.ts'
import { httpLimits } from '../../../../src/agent/apis/http/limits.ts'
import { startHttpServer } from '../../../../src/agent/apis/http/server.ts'
import { MeshError } from '../../../../src/lib/errors.ts'
import { silentLogger } from '../../../../src/lib/log.ts'
import { freePorts } from '../../../support/free-ports.ts'
import { agentWithHttp } from '../../../support/scenes/agent-parts.ts'
import { ask } from '../../../support/golden-http.ts'
import { temporaryDirectory } from '../../../support/temporary-directory.ts'
import { until } from '../../../support/until.ts'

const agent = await agentWithHttp({
  http: {
    config: { allowedHosts: ['Mesh.Example', '*.corp.example'], blockEndpoints: ['/v1/status'], responseHeaders: { 'X-Own': 'yes' } },
  },
})
t.teardown(() => agent.close())

const get = (headers: Record<string, string>, path = '/v1/agent/version') => ask(agent.url, 'GET', path, headers)

t.test('a name that someone else may point here (DNS rebinding) is refused, with the next step', async t => {
  const answer = await get({ Host: `evil.example:${agent.server.port}` })
  t.equal(answer.status, 403)
  t.match(answer.body.toString(), /Host "evil\.example" is not an address.*http_config\.allowed_hosts/)
  for (const host of [
    'corp.example',
    'evilcorp.example',
    'corp.example.evil.example',
    'localhost.evil.example',
    '127.0.0.1.nip.io',
    'a.localhost',
    '0x7f.1',
  ])
    t.equal((await get({ Host: host })).status, 403, host)
})

t.test('addresses, localhost and configured names are welcome, whatever their case and port', async t => {
  for (const host of [
    '127.0.0.1',
    `127.0.0.1:${agent.server.port}`,
    'LOCALHOST:1',
    '[::1]:8500',
    '10.0.0.7',
    'mesh.example',
    'MESH.example:80',
    'api.corp.example',
    'a.b.corp.example',
  ]) {
    t.equal((await get({ Host: host })).status, 200, host)
  }
})

t.test('the names that the DNS of the cluster gives to this agent are its own', async t => {
  const named = await agentWithHttp({ nodeName: 'alpha', datacenter: 'dc1', config: { alt_domain: 'mesh.example.' } })
  t.teardown(() => named.close())
  const statusOf = async (host: string) => (await ask(named.url, 'GET', '/v1/agent/version', { Host: host })).status
  const own = ['consul.service.consul', 'consul.service.dc1.consul:8500', 'alpha.node.consul', 'ALPHA', 'consul.service.mesh.example']
  for (const host of own) t.equal(await statusOf(host), 200, host)
  for (const host of ['api.service.consul', 'beta.node.consul', 'consul', 'consul.service.evil.example']) {
    t.equal(await statusOf(host), 403, host)
  }
})

t.test('a Host that is no host is malformed', async t => {
  for (const host of ['a b', 'user@127.0.0.1', '127.0.0.1:x', '127.0.0.1/..', '[::1'])
    t.equal((await get({ Host: host })).status, 400, JSON.stringify(host))
})

t.test('an absolute request target cannot smuggle another authority past the Host', async t => {
  const answer = await ask(agent.url, 'GET', 'http://evil.example/v1/agent/version', { Host: '127.0.0.1' })
  t.equal(answer.status, 403)
})

t.test('a web page of another site is refused, whatever it asks for (CSRF)', async t => {
  const foreign: Record<string, string>[] = [
    { Origin: 'https://evil.example' },
    { Origin: 'null' },
    { Origin: 'http://localhost:3000' },
    { Origin: `http://127.0.0.1:${agent.server.port}.evil.example` },
    { 'Sec-Fetch-Site': 'cross-site' },
    { 'Sec-Fetch-Site': 'same-site' },
    { Origin: agent.url, 'Sec-Fetch-Site': 'cross-site' },
  ]
  for (const headers of foreign) {
    const answer = await ask(agent.url, 'PUT', '/v1/kv/owned', headers, 'by a web page')
    t.equal(answer.status, 403, JSON.stringify(headers))
    t.match(answer.body.toString(), /web page of another origin/)
  }
  t.equal((await get({}, '/v1/kv/owned')).status, 404, 'nothing was written')
})

t.test('the own page and programs are welcome', async t => {
  t.equal((await get({ Origin: agent.url, 'Sec-Fetch-Site': 'same-origin' })).status, 200)
  t.equal((await get({ 'Sec-Fetch-Site': 'none' })).status, 200)
})

t.test('a preflight of another site is refused before it learns anything', async t => {
  const answer = await ask(agent.url, 'OPTIONS', '/v1/kv/x', { Origin: 'https://evil.example', 'Access-Control-Request-Method': 'PUT' })
  t.same(answer.status, 403, 'the preflight is refused')
  t.same(answer.headers['access-control-allow-origin'], undefined, 'no origin is allowed')
  t.same(answer.headers['allow'], undefined, 'the methods are not revealed')
})

t.test('blocked endpoints say so, and configured headers are on every registered route', async t => {
  const blocked = await get({}, '/v1/status/leader')
  t.same(blocked.status, 403, 'the blocked endpoint is refused')
  t.same(blocked.body.toString(), 'Endpoint is blocked by agent configuration', 'the body gives the reason')
  t.same(blocked.headers['x-own'], 'yes', 'the response has the configured header')
  t.equal((await get({}, '/v1/nope')).headers['x-own'], undefined)
})

t.test('only loopback and unix sockets are this machine, and nothing may stand between a proxy and its agent', async t => {
  t.equal(isLocal({ kind: 'loopback', address: '127.0.0.1' }, {}), true)
  t.equal(isLocal({ kind: 'unix' }, {}), true)
  t.equal(isLocal({ kind: 'unix' }, { via: '1.1 x' }), false)
  t.equal(isLocal({ kind: 'tcp', address: '10.0.0.7' }, {}), false)
  for (const header of ['X-Forwarded-For', 'Forwarded', 'Via', 'X-Real-IP']) {
    const answer = await get({ [header]: '127.0.0.1' }, '/v1/internal/isthmus/snapshot/x')
    t.same([answer.status, /must connect to its agent directly/.test(answer.body.toString())], [403, true], header)
  }
})

t.test('a connection that was reset before it was accepted is closed, not taken for a unix socket', async t => {
  const page = 'PUT /v1/kv/reset HTTP/1.1\r\nHost: evil.example\r\nOrigin: http://evil.example\r\nContent-Length: 1\r\n\r\nx'
  const program = `
    const socket = require('node:net').connect(${agent.server.port}, '127.0.0.1')
    socket.write(${JSON.stringify(page)}, () => socket.resetAndDestroy())`
  // Nothing is accepted while this waits, so that the server sees the connection only after its end.
  for (let i = 0; i < 3; i += 1) execFileSync(process.execPath, ['-e', program], { timeout: 20_000 })
  // Writes are answered in the order in which they came.
  t.equal((await ask(agent.url, 'PUT', '/v1/kv/later', {}, 'x')).status, 200)
  t.equal((await get({}, '/v1/kv/reset')).status, 404, 'nothing was written')
})

t.test('who may not restore a snapshot is told so before its body is read', async t => {
  const socket = connect(agent.server.port, '127.0.0.1')
  t.teardown(() => socket.destroy())
  const head = ['PUT /v1/snapshot HTTP/1.1', 'Host: 127.0.0.1', 'Via: 1.1 x', 'Content-Length: 60000000']
  socket.write(`${head.join('\r\n')}\r\n\r\nfirst bytes`)
  const answer = await new Promise<string>(resolve => {
    let text = ''
    socket.setEncoding('latin1')
    socket.on('data', (chunk: string) => (text += chunk))
    socket.on('end', () => resolve(text))
    socket.setTimeout(5000, () => resolve('timeout'))
  })
  t.match(answer, /^HTTP\/1\.1 403 [^]*Connection: close[^]*loopback or a unix socket only/)
})

t.test('every address of the configuration is served', async t => {
  const [port] = (await freePorts(1)) as [number]
  const listen = ['127.0.0.1', '127.0.0.2', '127.0.0.3'].map(host => ({ host, port }))
  const server = await startHttpServer({ listen, agent: agent.parts, logger: silentLogger() })
  t.teardown(() => server.close())
  const answers = await Promise.all(listen.map(({ host }) => fetch(`http://${host}:${port}/v1/agent/version`)))
  t.same(
    answers.map(({ status }) => status),
    [200, 200, 200],
  )
})

t.test('one client address gets so many connections and no more, and gets them back', async t => {
  const limited = await startHttpServer({
    listen: { host: '127.0.0.1', port: 0 },
    agent: agent.parts,
    logger: silentLogger(),
    limits: { connectionsPerClient: 3 },
  })
  t.teardown(() => limited.close())
  const url = `http://127.0.0.1:${limited.port}`
  const idle = await Promise.all(Array.from({ length: 3 }, () => opened(limited.port)))
  const refused = await ask(url, 'GET', '/v1/agent/version')
  t.same(refused.status, 429, 'a connection over the limit is refused')
  t.same(
    refused.body.toString(),
    'Your IP is issuing too many concurrent connections, please rate limit your calls\n',
    'the body gives the reason',
  )
  await Promise.all(idle.map(closed))
  await until('whoever comes after them is served', async () => (await ask(url, 'GET', '/v1/agent/version')).status === 200)

  const agentOfProxy = new Agent({ keepAlive: true })
  t.teardown(() => agentOfProxy.destroy())
  const confirm = async () => {
    const [response] = await once(
      httpRequest(`${url}/v1/internal/isthmus/confirm/a/b/c`, { method: 'PUT', agent: agentOfProxy }).end(),
      'response',
    )
    await once(response.resume(), 'end')
    return response.headers.connection
  }
  await until('a proxy may keep the connection of its confirmation', async () => (await confirm()) === 'keep-alive')
  const other = await opened(limited.port)
  await t.resolves(
    until('it is closed', async () => (await confirm()) === 'close'),
    'but not while its address is near the limit',
  )
  await closed(other)
})

t.test('headers have a limit, in size and in number', async t => {
  t.equal((await get({ 'X-Big': 'x'.repeat(httpLimits.headerBytes) })).status, 431)
  const many = Object.fromEntries(Array.from({ length: 1000 }, (_, i) => [`x-${i}`, '1']))
  t.equal((await get({ ...many, Host: '127.0.0.1' })).status, 431)
})

t.test('a request that says two lengths, or none of them well, is refused (smuggling)', async t => {
  for (const head of [
    'PUT /v1/kv/x HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\nab',
    'PUT /v1/kv/x HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n',
    'PUT /v1/kv/x HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: -1\r\n\r\n',
    'PUT /v1/kv/x HTTP/1.1\r\nHost: 127.0.0.1\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n',
    'GET /v1/kv/x HTTP/1.1\r\n\r\n',
    'GET /v1/kv/x\r\n\r\n',
    'GET /v1/kv/x HTTP/0.9\r\nHost: 127.0.0.1\r\n\r\n',
    'GET /v1/kv/x HTTP/1.1\r\nHost: \r\n\r\n',
    'GET /v1/kv/x HTTP/1.1\r\nHost: a\r\nHost: b\r\n\r\n',
    'GET /v1/kv/x HTTP/1.1\nHost: 127.0.0.1\n X: y\n\n',
  ]) {
    t.match(await raw(agent.server.port, head), /^HTTP\/1\.1 400 /, JSON.stringify(head))
  }
})

t.test('a client that is slow to ask, or does not read its answer, is cut off (slowloris)', async t => {
  const impatient = await startHttpServer({
    listen: { host: '127.0.0.1', port: 0 },
    agent: agent.parts,
    logger: silentLogger(),
    limits: { headersTimeoutMs: 200, requestTimeoutMs: 400, answerTimeoutMs: 200 },
  })
  t.teardown(() => impatient.close())
  t.match(await raw(impatient.port, 'GET /v1/agent/version HTTP/1.1\r\nHost: 127.0.0.1\r\n'), /^HTTP\/1\.1 408 /)
  t.match(await raw(impatient.port, 'PUT /v1/kv/x HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: 9\r\n\r\nab'), /^(?:HTTP\/1\.1 408 |$)/)
  // Stands for a part of the agent that accepts connections for the API.
  const other = createListener(socket => impatient.serve(socket, { kind: 'tcp', address: '10.0.0.7' }))
  await new Promise<void>(resolve => other.listen(0, '127.0.0.1', resolve))
  t.teardown(() => other.close())
  const slow = await opened((other.address() as AddressInfo).port)
  slow.write('GET /v1/agent/version HTTP/1.1\r\n')
  await new Promise(resolve => slow.resume().once('end', resolve))
  await ask(agent.url, 'PUT', '/v1/kv/large', {}, Buffer.alloc(httpLimits.kvValueBytes, 'x'))
  // 64 answers of 700 KB each do not fit into any socket's buffers.
  const whole = 64 * httpLimits.kvValueBytes
  const isCutOff = async (afterMs: number): Promise<boolean> => {
    const reader = await opened(impatient.port)
    reader.pause()
    reader.write('GET /v1/kv/large HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n'.repeat(64))
    const ended = new Promise<boolean>(resolve => {
      reader.on('data', () => reader.bytesRead >= whole && resolve(false))
      reader.once('close', () => resolve(reader.bytesRead < whole)).once('error', () => {})
    })
    await new Promise(resolve => setTimeout(resolve, afterMs))
    reader.resume()
    const cut = await ended
    reader.destroy()
    return cut
  }
  // Its time begins when all answers were made, and a busy machine takes a while for that.
  t.ok((await isCutOff(1000)) || (await isCutOff(5000)))
})

t.test('the upload of a backup may outlast the request timeout, unless it stalls', async t => {
  const limits = { headersTimeoutMs: 200, requestTimeoutMs: 1500 }
  const server = await startHttpServer({ listen: { host: '127.0.0.1', port: 0 }, agent: agent.parts, logger: silentLogger(), limits })
  t.teardown(() => server.close())
  const backup = Buffer.from(await (await fetch(`${agent.url}/v1/snapshot`)).arrayBuffer())
  const head = `PUT /v1/snapshot HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: ${backup.length}\r\n\r\n`
  const slow = (await opened(server.port)).on('error', () => {})
  t.teardown(() => void slow.destroy())
  const response = new Promise(resolve => slow.once('data', resolve).once('close', resolve))
  slow.write(head)
  for (let at = 0; at < 50; at++) {
    slow.write(backup.subarray(at, at + 1))
    await new Promise(resolve => setTimeout(resolve, 80))
  }
  slow.write(backup.subarray(50))
  t.match(String(await response), /^HTTP\/1\.1 200 /)
  t.equal(await raw(server.port, head), '')
})

t.test('a path that is too long for a unix socket is refused', async t => {
  const listen = { socketPath: join(tmpdir(), 'x'.repeat(108)) }
  await t.rejects(startHttpServer({ listen, agent: agent.parts, logger: silentLogger() }), /more than 10\d bytes; shorten addresses.http/)
})

t.test('over a unix socket any Host is accepted, and the socket file of a dead process is replaced', async t => {
  const dir = temporaryDirectory('http')
  const socketPath = join(dir, 'http.sock')
  const stale = createServer()
  await new Promise<void>(resolve => stale.listen(socketPath, resolve))
  const inUse = startHttpServer({ listen: { socketPath }, agent: agent.parts, logger: silentLogger() })
  await t.rejects(
    inUse,
    new MeshError(
      'unavailable',
      `cannot listen for HTTP on unix://${socketPath}: another process answers there; stop it, or set addresses.http`,
    ),
  )
  await new Promise(resolve => stale.close(resolve))
  const server = await startHttpServer({ listen: { socketPath }, agent: agent.parts, logger: silentLogger() })
  const status = await new Promise((resolve, reject) => {
    httpRequest({ socketPath, path: '/v1/internal/isthmus/snapshot/x', headers: { Host: 'anything.example' } }, response => {
      response.resume()
      resolve(response.statusCode)
    })
      .on('error', reject)
      .end()
  })
  t.equal(status, 404, 'there is no such proxy, but the call itself is allowed')
  await server.close()
  t.notOk(existsSync(socketPath))
  writeFileSync(socketPath, 'not a socket')
  await t.rejects(startHttpServer({ listen: { socketPath }, agent: agent.parts, logger: silentLogger() }), /cannot listen for HTTP/)
})

function opened(port: number): Promise<ReturnType<typeof connect>> {
  return new Promise(resolve => {
    const socket = connect(port, '127.0.0.1', () => resolve(socket))
  })
}

function closed(socket: ReturnType<typeof connect>): Promise<void> {
  return new Promise(resolve => {
    socket.once('close', () => resolve())
    socket.destroy()
  })
}

function raw(port: number, text: string): Promise<string> {
  return new Promise((resolve, reject) => {
    let answer = ''
    const socket = connect(port, '127.0.0.1', () => socket.write(text))
    socket.setEncoding('latin1')
    socket.on('data', (chunk: string) => (answer += chunk))
    socket.on('error', reject)
    socket.on('close', () => resolve(answer))
    socket.setTimeout(3000, () => socket.destroy())
  })
}

t.end()
