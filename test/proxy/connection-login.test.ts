// What an app remembers about a connection, a login by NTLM or Negotiate, belongs to one client, as it does without proxies.
import { Agent, createServer } from 'node:http'
import type { Socket } from 'node:net'
import t from 'tap'
import { call, endAtGateway, metricOf, sidecarSelf, startScene, until } from '../support/scenes/proxy-scene.ts'
import { listen } from './http1/harness.ts'

const logins = new Map<Socket, string>()
const challenged = new WeakSet<Socket>()
/** A login takes two requests on one connection. */
const app = createServer({ keepAliveTimeout: 600_000 }, ({ socket, headers }, response) => {
  const word = headers.authorization?.split(' ')[1]
  if (word === 'hello') challenged.add(socket)
  else if (word !== undefined && challenged.has(socket)) {
    logins.set(socket, word)
    socket.once('close', () => logins.delete(socket))
  }
  response.writeHead(logins.has(socket) ? 200 : 401).end(logins.get(socket) ?? 'anonymous')
})
const appPort = await listen(app)
t.teardown(() => app.close().closeAllConnections())

const newClient = () => new Agent({ keepAlive: true, maxSockets: 1 })

for (const endsTls of [false, true]) {
  t.test(`logins stay with their clients, through a gateway that ${endsTls ? 'ends TLS' : 'passes TLS on'}`, async t => {
    const scene = await startScene()
    t.teardown(() => scene.close())
    scene.west.tell('api-sidecar-proxy', [['self', 'api-sidecar-proxy', sidecarSelf('west', 'api', 'http', appPort)]])
    if (endsTls) {
      endAtGateway(scene)
      await until(() => JSON.stringify(scene.gateway.status.plan()).includes('"upstream":"api"'))
    }
    const ask = async (agent: Agent, authorization?: string) =>
      (await call(scene.web.port('api?peer=west')!, '/', { agent, headers: authorization ? { authorization } : {} })).body
    const [ada, bob, stranger] = [newClient(), newClient(), newClient()]
    const isCounted = async () => (await metricOf(scene.gateway, 'isthmus_proxy_requests_total')) > 0
    await until(async () => (await ask(stranger)) === 'anonymous' && (await isCounted()) === endsTls)
    await ask(ada, 'NTLM hello')
    await ask(bob, 'negotiate hello')
    t.same(await ask(ada, 'NTLM ada'), 'ada', 'the NTLM login completes on the connection that began it')
    t.same(await ask(bob, 'negotiate bob'), 'bob', 'the Negotiate login completes on the connection that began it')
    for (let i = 0; i < 8; i++) {
      t.same(await ask(ada), 'ada', 'the NTLM client stays logged in')
      t.same(await ask(stranger), 'anonymous', 'another client inherits no login')
      t.same(await ask(bob), 'bob', 'the Negotiate client stays logged in')
    }
    ada.destroy()
    await until(() => logins.size === 1)
    for (const socket of logins.keys()) socket.destroy()
    t.same([await ask(bob), await ask(stranger)], ['anonymous', 'anonymous'], 'the app may close the connection')
    bob.destroy()
    for (const proxy of [scene.web, scene.api]) await until(async () => (await metricOf(proxy, 'isthmus_proxy_pool_busy_streams')) === 0)
  })
}
