/** Exposed paths: exactly one path of the app, without TLS, and nothing else of it. */
import { createServer, type IncomingMessage } from 'node:http'
import { connect, createServer as createTcpServer, type AddressInfo, type Server } from 'node:net'
import t, { type Test } from 'tap'
import { silentLogger } from '../../../src/lib/log.ts'
import { Expose } from '../../../src/proxy/inbound/expose.ts'
import { CpuBudget } from '../../../src/proxy/io/cpu-budget.ts'
import { freePorts } from '../../support/free-ports.ts'
import { call, converse, sidecarSelf, startHttpApp, until } from '../../support/scenes/proxy-scene.ts'

async function start(t: Test, appPort: number, { path = '/health', headersMs = 5000 } = {}, cpuBudget?: CpuBudget) {
  const expose = new Expose(silentLogger(), undefined, { headersMs, checkMs: 10 }, cpuBudget)
  t.teardown(() => expose.close())
  const [listenerPort] = (await freePorts(1)) as [number]
  const self = sidecarSelf('west', 'api', 'http', appPort, { expose: [{ listenerPort, path, localPathPort: appPort, protocol: 'http' }] })
  await expose.update(self)
  return { expose, self, listenerPort }
}

async function listen(t: Test, app: Server): Promise<number> {
  await new Promise<void>(resolve => app.listen(0, '127.0.0.1', resolve))
  t.teardown(() => app.close())
  return (app.address() as AddressInfo).port
}

t.test('the exact path is served, with any query; everything else is 404 and does not reach the app', async t => {
  const app = await startHttpApp()
  t.teardown(() => app.close())
  const { listenerPort } = await start(t, app.port)
  const forged = { 'x-forwarded-client-cert': 'By=x;URI=spiffe://forged', x_forwarded_client_cert: 'forged', 'x.isthmus_partner': 'forged' }
  t.strictSame((await call(listenerPort, '/health?deep=1', { headers: forged })).body, 'api GET /health?deep=1')
  t.notMatch(JSON.stringify(app.seen[0]!.headers), 'forged')
  await call(listenerPort, '/health', { headers: { 'x-original-url': '/admin', path_info: '/admin' } })
  t.notMatch(JSON.stringify(app.seen.pop()!.headers), '/admin', 'no header leads to another path')
  const others = [
    '/',
    '/health/',
    '/healthy',
    '/Health',
    '/admin',
    '//health',
    '/x/../health',
    '/%68ealth',
    '/health;v=1',
    '/health%3fx',
    'http://x/health',
  ]
  const answers = await Promise.all(others.map(path => call(listenerPort, path)))
  t.strictSame(
    answers.map(answer => answer.status),
    others.map(() => 404),
  )
  t.equal(app.seen.length, 1)
})

async function checkWebSockets(t: Test, cpuBudget?: CpuBudget) {
  const app = await startHttpApp()
  t.teardown(() => app.close())
  const { listenerPort } = await start(t, app.port, {}, cpuBudget)
  const upgrade = (path: string) =>
    new Promise<string>(resolve => {
      let heard = ''
      const socket = connect(listenerPort, '127.0.0.1', () => {
        socket.write(`GET ${path} HTTP/1.1\r\nhost: x\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n`)
      })
      socket.on('data', chunk => {
        heard += chunk.toString()
        if (heard.includes('\r\n\r\n') && !heard.includes('ping') && heard.includes('101')) socket.write('ping')
        if (heard.endsWith('ping')) socket.destroy()
      })
      socket.on('error', () => {})
      socket.on('close', () => resolve(heard))
    })
  t.match(await upgrade('/health'), /^HTTP\/1\.1 101 [\s\S]*ping$/)
  t.match(await upgrade('/other'), /^HTTP\/1\.1 404 /)
}

t.test('a websocket passes on the exact path only', t => checkWebSockets(t))

t.test('in a shared process, a websocket waits for its turn', async t => {
  const cpuBudget = new CpuBudget()
  const turns = t.capture(cpuBudget, 'awaitTurn', cpuBudget.awaitTurn.bind(cpuBudget))
  await checkWebSockets(t, cpuBudget)
  t.equal(turns().length, 2)
})

t.test('an answer to a request for an upgrade is whole, whatever the app makes of it', async t => {
  const app = createServer((request, response) => {
    response.write(`upgrade: ${request.headers.upgrade}, `)
    setImmediate(() => response.end('healthy'))
  })
  const { listenerPort } = await start(t, await listen(t, app))
  const ask = async (upgrade: string, more = {}) => {
    const headers = { connection: 'upgrade, http2-settings', 'http2-settings': 'AAMAAABk', upgrade, ...more }
    const { status, body } = await call(listenerPort, '/health', { headers })
    return [status, body]
  }
  t.same(await ask('h2c'), [200, 'upgrade: undefined, healthy'])
  t.same(await ask('websocket'), [200, 'upgrade: websocket, healthy'])
  t.same(await ask('h2c', { 'transfer-encoding': 'chunked' }), [501, 'send a body without asking for an upgrade'])
})

t.test('a client sees at once that the app broke off its answer', async t => {
  const app = createTcpServer(socket => {
    socket.on('error', () => {})
    socket.once('data', () => socket.end('HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nhalf'))
  })
  const { listenerPort } = await start(t, await listen(t, app))
  for (const more of ['', 'connection: upgrade\r\nupgrade: websocket\r\n']) {
    t.match((await converse(listenerPort, `GET /health HTTP/1.1\r\nhost: x\r\n${more}\r\n`, false)).heard, /half$/)
  }
})

t.test('a connection whose request does not become complete is closed', async t => {
  const { listenerPort } = await start(t, 1, { headersMs: 50 })
  t.match((await converse(listenerPort, 'GET /health HTTP/1.1\r\nhost: ', false)).heard, /^(?:HTTP\/1\.1 408 |$)/)
})

t.test('the app sees a client that goes away, and a client sees an app that is gone', async t => {
  let aborted = 0
  const app = createServer((request: IncomingMessage, response) => {
    response.on('close', () => {
      if (!response.writableFinished) aborted += 1
    })
    request.resume()
  })
  await new Promise<void>(resolve => app.listen(0, '127.0.0.1', resolve))
  const { listenerPort } = await start(t, (app.address() as AddressInfo).port)
  const client = connect(listenerPort, '127.0.0.1', () => client.write('GET /health HTTP/1.1\r\nhost: x\r\n\r\n'))
  await until(() => client.bytesWritten > 0)
  await new Promise(resolve => setTimeout(resolve, 100))
  client.destroy()
  await until(() => aborted === 1)
  await new Promise(resolve => {
    app.close(resolve)
    app.closeAllConnections()
  })
  t.equal((await call(listenerPort, '/health')).status, 503)
})

t.test('a path that is no longer exposed loses its listener', async t => {
  const app = await startHttpApp()
  t.teardown(() => app.close())
  const { expose, self, listenerPort } = await start(t, app.port)
  t.equal((await call(listenerPort, '/health')).status, 200)
  await expose.update({ ...self, expose: [] })
  await t.rejects(call(listenerPort, '/health'), { code: 'ECONNREFUSED' })
})
