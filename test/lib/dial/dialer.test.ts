/** Racing of addresses and the choice between a direct connection and the egress proxy, over real sockets with a fake clock. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { get } from 'node:http'
import { connect, createServer, type AddressInfo, type Socket } from 'node:net'
import t, { type Test } from 'tap'
import { Dialer, dialLimits, type DialTarget } from '../../../src/lib/dial/dialer.ts'
import { httpAgent } from '../../../src/lib/dial/http-agent.ts'
import { CachingResolver, resolverLimits } from '../../../src/lib/dial/resolver.ts'
import { startConnectProxy } from '../../support/network/connect-proxy.ts'
import { FakeClock, settle } from '../../support/fake-clock.ts'
import { needsLinux, needsLoopback } from '../../support/needs.ts'
import { until } from '../../support/until.ts'

const withoutSecondAddress = await needsLoopback('127.0.0.2')
const cannotStall = needsLinux('a full accept queue that drops connection attempts')

/** A stopped server with a full queue: the system drops connection attempts until `resume`. */
async function startStalled(t: Test): Promise<{ port: number; resume: () => void }> {
  const program = `const server = require('node:net').createServer(socket => socket.on('error', () => {}))
    server.listen({ port: 0, host: '127.0.0.1', backlog: 1 }, () => console.log(server.address().port))`
  const child = spawn(process.execPath, ['-e', program], { env: {}, stdio: ['ignore', 'pipe', 'inherit'] })
  const [line] = (await once(child.stdout, 'data')) as [Buffer]
  const port = Number(line)
  child.kill('SIGSTOP')
  const before = [1, 2, 3].map(() => connect(port, '127.0.0.1').on('error', () => {}))
  t.teardown(() => {
    for (const socket of before) socket.destroy()
    child.kill('SIGKILL')
  })
  await Promise.all(before.slice(0, 2).map(socket => once(socket, 'connect')))
  return { port, resume: () => child.kill('SIGCONT') }
}

async function listen(t: Test, host: string, port = 0) {
  const server = createServer(socket => socket.on('error', () => {}))
  await once(server.listen(port, host), 'listening')
  t.teardown(() => void server.close())
  return { server, port: (server.address() as AddressInfo).port }
}

function scene(t: Test, port: number, addresses: string[], env = {}) {
  const clock = new FakeClock()
  const dialer = new Dialer(env, new CachingResolver(clock, async () => addresses), clock)
  const sockets: Socket[] = []
  const problems: string[] = []
  const controller = new AbortController()
  t.teardown(() => sockets.forEach(each => each.destroy()))
  const target: DialTarget = {
    host: 'peer.test',
    port,
    leavesCluster: true,
    onSocket: each => sockets.push(each),
    onProxyProblem: each => problems.push(each),
  }
  const dial = async (more: Partial<DialTarget> = {}) => (await dialer.connect({ ...target, ...more }, controller.signal)).socket
  const pass = (ms: number) => settle().then(() => clock.advance(ms))
  return { dial, pass, sockets, problems, controller }
}

async function startProxy(t: Test, response: string) {
  const proxy = await startConnectProxy(() => response)
  t.teardown(() => proxy.close())
  return { proxy, url: `http://me:s%40cret@127.0.0.1:${proxy.port}` }
}

const established = 'HTTP/1.1 200 OK\r\n\r\n'

void t.test('a slow first attempt is not abandoned', { skip: cannotStall }, async t => {
  const { port, resume } = await startStalled(t)
  const { dial, pass, sockets } = scene(t, port, ['127.0.0.1', '::1'])
  const dialled = dial()
  await pass(10_000)
  t.equal(sockets.length, 2)
  resume()
  t.equal(await dialled, sockets[0])
})

void t.test('a silent address loses the race and is then tried last', { skip: cannotStall || withoutSecondAddress }, async t => {
  const { port } = await startStalled(t)
  await listen(t, '127.0.0.2', port)
  const { dial, pass, sockets } = scene(t, port, ['127.0.0.1', '127.0.0.2'])
  await Promise.all([dial(), pass(dialLimits.attemptDelayMs)])
  await settle()
  t.equal((await dial()).remoteAddress, '127.0.0.2')
  t.same(
    sockets.map(each => each.destroyed),
    [true, false, false],
  )
})

void t.test('a name that moves is followed within its TTL', { skip: withoutSecondAddress }, async t => {
  const addresses = ['127.0.0.2']
  const { dial, pass } = scene(t, (await listen(t, '127.0.0.1')).port, addresses)
  await t.rejects(dial(), { code: 'ECONNREFUSED' })
  addresses[0] = '127.0.0.1'
  await pass(resolverLimits.retryMs)
  t.equal((await dial()).remoteAddress, '127.0.0.1')
})

void t.test('an abort closes every attempt', { skip: cannotStall }, async t => {
  const { proxy, url } = await startProxy(t, '')
  const { dial, pass, sockets, problems, controller } = scene(t, (await startStalled(t)).port, ['127.0.0.1'], { HTTPS_PROXY: url })
  const dialled = dial()
  await pass(dialLimits.routeDelayMs)
  await until('the proxy is asked', async () => proxy.requests.length === 1)
  controller.abort()
  await t.rejects(dialled)
  await settle()
  t.same(
    sockets.map(each => each.destroyed),
    [true, true],
  )
  t.match(problems.at(-1), 'has not responded')
})

void t.test('an HTTP request can time out while it dials', { skip: cannotStall }, async t => {
  const { port } = await startStalled(t)
  const request = get({ host: 'localhost', port, agent: httpAgent(false), timeout: 10 })
  request.on('timeout', () => request.destroy(new Error('too late')))
  await t.rejects(once(request, 'response'), { message: 'too late' })
})

void t.test('HTTPS_PROXY leaves direct connections alone, and a silent proxy does not hide their failure', async t => {
  const { proxy, url } = await startProxy(t, '')
  const { server, port } = await listen(t, '127.0.0.1')
  t.equal((await scene(t, port, ['127.0.0.1'], { HTTPS_PROXY: 'socks5://p' }).dial()).remotePort, port)
  const { dial, pass } = scene(t, port, ['127.0.0.1'], { HTTPS_PROXY: url })
  await dial()
  server.close()
  await t.rejects(dial({ leavesCluster: false }), { code: 'ECONNREFUSED' })
  t.same(proxy.requests, [])
  const failed = t.rejects(dial(), { code: 'ECONNREFUSED' })
  await until('the proxy is asked', async () => proxy.requests.length === 1)
  await pass(dialLimits.routeDelayMs)
  await failed
})

void t.test('the proxy is used without delay until a direct connection works again', { skip: cannotStall }, async t => {
  const { proxy, url } = await startProxy(t, `${established}hello`)
  const { port, resume } = await startStalled(t)
  const { dial, pass } = scene(t, port, ['127.0.0.1'], { HTTPS_PROXY: url })
  const [socket] = await Promise.all([dial(), pass(dialLimits.routeDelayMs)])
  t.same(proxy.requests, [{ authority: `peer.test:${port}`, credentials: 'me:s@cret' }])
  t.equal(String(await once(socket, 'data')), 'hello', 'bytes after the response are kept')
  t.equal((await dial()).remotePort, proxy.port)
  proxy.route = () => 'HTTP/1.1 503 No\r\n\r\n'
  await Promise.all([t.rejects(dial(), /responded 503/, 'the silent direct route is not awaited'), pass(2 * dialLimits.routeDelayMs)])
  proxy.route = () => established
  resume()
  await until('it dials directly', () => pass(dialLimits.probeEveryMs).then(async () => (await dial()).remotePort === port))
})

void t.test('errors of a required proxy', async t => {
  const { port } = await listen(t, '127.0.0.1')
  for (const [response, message, requests] of [
    ['HTTP/1.1 407 s@cret\r\n\r\n', /responded 407 Proxy Authentication Required: correct USER:PASSWORD@ in ISTHMUS_HTTPS_PROXY$/, 1],
    ['HTTP/1.1 403 No\r\nContent-Length: 9\r\n\r\n', /responded 403 Forbidden: allow CONNECT to peer.test:\d+ there$/, 1],
    ['HTTP/1.1 503 No\r\n\r\n', /503 Service Unavailable: check that it can reach the peer$/, 2],
    ['SSH-2.0\r\n', /HPE_INVALID_CONSTANT/, 2],
    [`HTTP/1.1 200 OK\r\nA: ${'a'.repeat(100_000)}`, /HPE_HEADER_OVERFLOW/, 2],
  ] as const) {
    const { proxy, url } = await startProxy(t, response)
    const { dial, pass, problems } = scene(t, port, ['127.0.0.1'], { ISTHMUS_HTTPS_PROXY: url })
    await t.rejects(dial(), { message })
    await t.rejects(dial(), { message })
    await t.rejects(dial({ host: 'a\r\nB: c' }), /invalid host name/)
    t.equal(proxy.requests.length, requests, 'only a 4xx is cached')
    t.notMatch(problems.join(), 'cret')
    proxy.route = () => established
    await pass(dialLimits.refusalMs)
    t.equal((await dial()).remotePort, proxy.port)
  }
})

void t.test('an unauthenticated host is resolved again after a second, and after a failure', { skip: withoutSecondAddress }, async t => {
  const { port } = await listen(t, '127.0.0.1')
  const moved = await listen(t, '127.0.0.2', port)
  const addresses = ['127.0.0.1']
  const { dial, pass } = scene(t, port, addresses)
  const reached = async () => (await dial({ isUnauthenticated: true })).remoteAddress
  await reached()
  addresses[0] = '127.0.0.2'
  await pass(resolverLimits.retryMs)
  t.equal(await reached(), '127.0.0.2', 'the former address is left although it accepts connections')
  moved.server.close()
  await t.rejects(reached(), { code: 'ECONNREFUSED' })
  addresses[0] = '127.0.0.1'
  await listen(t, '127.0.0.2', port)
  t.equal(await reached(), '127.0.0.1', 'the next owner of the failed address is not dialed')
})
