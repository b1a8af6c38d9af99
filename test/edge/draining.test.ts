// Open requests and TCP connections at an edge gateway outlast a configuration change, but not a revocation or the drain time.
import { once } from 'node:events'
import type { ServerResponse } from 'node:http'
import { connect, createServer } from 'node:net'
import { setTimeout as delay } from 'node:timers/promises'
import t from 'tap'
import { retireLimits } from '../../src/proxy/io/retire.ts'
import { freePorts } from '../support/free-ports.ts'
import { until } from '../support/processes.ts'
import { ask1, ask2, startScene, startSimple } from './scene.ts'

t.setTimeout(600_000)
retireLimits.connectionMs = 50
const beyondIdleLimit = () => delay(retireLimits.connectionMs * 6)
const gateway = (Port: number, Protocol: string) => ({ Kind: 'api-gateway', Name: 'edge', Listeners: [{ Name: 'web', Port, Protocol }] })

function dial(port: number) {
  const socket = connect(port, '127.0.0.1')
    .on('error', () => {})
    .resume()
  const closed = new Promise<string>(resolve => socket.once('close', () => resolve('closed')))
  const ask = (text = '?') => {
    socket.write(text)
    return Promise.race([closed, once(socket, 'data').then(String, () => 'closed')])
  }
  return { socket, closed, ask }
}

for (const change of ['port', 'protocol'])
  t.test(`an HTTP listener gets another ${change}`, async t => {
    const held: ServerResponse[] = []
    const { port, session, write } = await startSimple(t, ({ url }, response) => (url === '/' ? response.end() : held.push(response)))
    const idle = dial(port)
    t.match(await idle.ask('GET / HTTP/1.1\r\nhost: a\r\n\r\n'), / 200 /)
    const answers = Promise.all([ask1(port, 'a', '/held', {}, 'POST'), ask2(session, { ':path': '/held', ':method': 'POST' })])
    await until('the app has both', async () => held.length === 2)
    await write(change === 'port' ? gateway((await freePorts(1))[0]!, 'http') : gateway(port, 'tcp'))
    await idle.closed
    await beyondIdleLimit()
    for (const response of held) response.end('done')
    t.match(await answers, [{ text: 'done' }, { text: 'done' }])
    await until('the HTTP/2 connection is closed', async () => session.destroyed)
  })

t.test('TCP connections', async t => {
  const scene = await startScene(t)
  const [port, otherPort] = (await freePorts(2)) as [number, number]
  for (const name of ['old', 'new'])
    await scene.app(
      name,
      'tcp',
      createServer(socket => socket.on('error', () => {}).on('data', () => socket.write(name))),
    )
  const route = (Name: string) => scene.write({ Kind: 'tcp-route', Name: 'db', Parents: [{ Name: 'edge' }], Services: [{ Name }] })
  const resolver = (members = {}) => scene.write({ Kind: 'service-resolver', Name: 'old', ...members })
  const intention = (Action: string) => scene.write({ Kind: 'service-intentions', Name: 'old', Sources: [{ Name: 'edge', Action }] })
  const reaches = (name: string, at = port) =>
    until(`a connection reaches ${name}`, async () => {
      const client = dial(at)
      t.teardown(() => client.socket.destroy())
      return (await client.ask()) === name ? client : undefined
    })
  const begin = () =>
    Promise.all([scene.write(gateway(port, 'tcp')), route('old'), resolver(), intention('allow')]).then(() => reaches('old'))
  await scene.gateway('api-gateway')
  const changes = {
    'another route': () => route('new').then(() => reaches('new')),
    'a redirect': () => resolver({ Redirect: { Service: 'new' } }).then(() => reaches('new')),
    'another port': () => scene.write(gateway(otherPort, 'tcp')).then(() => reaches('old', otherPort)),
  }
  for (const [name, change] of Object.entries(changes)) {
    const client = await begin()
    await change()
    await beyondIdleLimit()
    t.equal(await client.ask(), 'old', `outlast ${name}`)
    await intention('deny')
    await client.closed
  }
  retireLimits.requestsMs = 100
  for (const [name, change] of Object.entries(changes)) {
    const client = await begin()
    await change()
    await until(`the drain after ${name} is over`, async () => client.socket.destroyed)
  }
})
