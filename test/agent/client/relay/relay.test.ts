/** Requests that a server answers wait for the next one while a server restarts, but not while all are away. */
import { createServer, type IncomingMessage, type ServerResponse } from 'node:http'
import { connect, type AddressInfo } from 'node:net'
import t, { type Test } from 'tap'
import { maxUnderWay, Relay } from '../../../../src/agent/client/relay/relay.ts'
import { nodePortLimits } from '../../../../src/agent/mesh/members/node-port-limits.ts'
import { FakeClock } from '../../../support/fake-clock.ts'
import { TestLink } from '../../../support/network/server-link.ts'
import { eventually } from '../../../support/until.ts'

async function listen(t: Test, handle: (request: IncomingMessage, response: ServerResponse) => void): Promise<number> {
  const server = createServer(handle)
  await new Promise<void>(resolve => server.listen(0, '127.0.0.1', resolve))
  t.teardown(() => {
    server.closeAllConnections()
    server.close()
  })
  return (server.address() as AddressInfo).port
}

t.test('a request during a short break reaches the next server, whole and once', async t => {
  const heard: string[] = []
  const serverPort = await listen(t, (request, response) => {
    const chunks: Buffer[] = []
    request.on('data', (chunk: Buffer) => chunks.push(chunk))
    request.on('end', () => {
      heard.push(`${request.method} ${request.url} ${Buffer.concat(chunks).toString()}`)
      response.end('true')
    })
  })
  const clock = new FakeClock()
  const link = new TestLink({}, () => connect(serverPort, '127.0.0.1'))
  const relay = new Relay({ link, node: 'host-a', defaultToken: () => '', clock })
  t.teardown(() => relay.close())
  let held = 0
  const port = await listen(t, (request, response) => {
    relay.relay(request, response)
    held += 1
  })
  const put = async () => {
    const answer = await fetch(`http://127.0.0.1:${port}/v1/kv/a`, { method: 'PUT', body: 'one' })
    return [answer.status, (await answer.text()).slice(0, 23)]
  }
  link.cut()
  link.lastHeardMs = clock.monotonicMs()
  const early = put()
  await eventually(() => held === 1)
  link.connect()
  t.same(await early, [200, 'true'])
  t.same(heard, ['PUT /v1/kv/a one'])

  link.cut()
  link.lastHeardMs = clock.monotonicMs()
  const late = put()
  await eventually(() => held === 2)
  await clock.advance(7000)
  t.same(await late, [500, 'No known Consul servers'])
  t.same(await put(), [500, 'No known Consul servers'], 'the next one does not wait')
  t.equal(heard.length, 1)

  link.connect()
  link.cut()
  // The host of the server vanished, which took a while to notice.
  link.lastHeardMs = clock.monotonicMs() - 6000
  const noticed = put()
  await eventually(() => held === 4)
  await clock.advance(5000)
  link.connect()
  t.same(await noticed, [200, 'true'])
})

t.test('programs leave streams to the agent itself', async t => {
  t.ok(maxUnderWay <= nodePortLimits.streams - 128)
  let held = 0
  const server = await listen(t, (request, response) => {
    if (request.url === '/wait') held += 1
    else response.end('at once')
  })
  const link = new TestLink({}, () => connect(server, '127.0.0.1'))
  const relay = new Relay({ link, node: 'host-a', defaultToken: () => '', maxUnderWay: 2 })
  t.teardown(() => relay.close())
  const port = await listen(t, (request, response) => relay.relay(request, response))
  const ask = async (path: string, signal?: AbortSignal) => {
    const answer = await fetch(`http://127.0.0.1:${port}${path}`, { signal: signal ?? null })
    return [answer.status, await answer.text()]
  }
  const ended = new AbortController()
  const waiting = Promise.allSettled([ask('/wait', ended.signal), ask('/wait', ended.signal)])
  await eventually(() => held === 2)
  t.match(await ask('/'), [429, /^2 requests of this host are pending/])
  ended.abort()
  await waiting
  await eventually(async () => (await ask('/'))[0] === 200)
})

t.test('an idle connection is closed here before the server closes it, so that no write is lost', async t => {
  const server = createServer({ keepAliveTimeout: 2000 }, (_request, response) => response.end('x'))
  const ends = new Promise<string>(resolve => {
    server.on('connection', socket => socket.once('end', () => resolve('here')).once('close', () => resolve('by the server')))
  })
  await new Promise<void>(resolve => server.listen(0, '127.0.0.1', resolve))
  t.teardown(() => server.close())
  const { port } = server.address() as AddressInfo
  const relay = new Relay({ link: new TestLink({}, () => connect(port, '127.0.0.1')), node: 'host-a', defaultToken: () => '' })
  t.teardown(() => relay.close())
  const request = relay.request('/', {})
  request.on('response', answer => answer.resume()).end()
  t.equal(await ends, 'here')
})

t.test('a read whose server ends before it answers is answered by the next server; a write is not repeated', async t => {
  const heard: string[] = []
  const dying = await listen(t, request => {
    heard.push(request.method!)
    request.socket.destroy()
  })
  const next = await listen(t, (_request, response) => response.end('"next"'))
  const link = new TestLink({}, () => connect(heard.length === 0 ? dying : next, '127.0.0.1'))
  const relay = new Relay({ link, node: 'host-a', defaultToken: () => '' })
  t.teardown(() => relay.close())
  link.connect()
  const port = await listen(t, (request, response) => relay.relay(request, response))
  const ask = async (method: string) => {
    const answer = await fetch(`http://127.0.0.1:${port}/v1/kv/a`, { method, ...(method === 'PUT' && { body: 'x' }) })
    return [answer.status, (await answer.text()).slice(0, 23)]
  }
  t.same(await ask('GET'), [200, '"next"'])
  heard.length = 0
  relay.close()
  t.same(await ask('PUT'), [500, 'No known Consul servers'])
  t.same(heard, ['PUT'])
})

t.test('a read that waits at the server is sent again with another default token, unless it has its own', async t => {
  const held = new Map<string, ServerResponse>()
  const serverPort = await listen(t, (request, response) => {
    const key = `${request.url} ${String(request.headers['x-consul-token'])}`
    held.set(key, response)
    response.once('close', () => held.delete(key))
  })
  let token = 'first'
  const link = new TestLink({}, () => connect(serverPort, '127.0.0.1'))
  const relay = new Relay({ link, node: 'host-a', defaultToken: () => token })
  t.teardown(() => relay.close())
  const port = await listen(t, (request, response) => relay.relay(request, response))
  const answers = ['/a', '/b?token=own'].map(async path => (await fetch(`http://127.0.0.1:${port}${path}`)).text())
  await eventually(() => held.size === 2)
  relay.renewDefaultToken()
  token = 'second'
  relay.renewDefaultToken()
  await eventually(() => held.has('/a second'))
  t.same([...held.keys()].sort(), ['/a second', '/b?token=own undefined'])
  for (const response of held.values()) response.end('answered')
  t.same(await Promise.all(answers), ['answered', 'answered'])
})
