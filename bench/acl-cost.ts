/**
 * Cost of ACLs: CPU time of an agent for /v1/health/service and for DNS with a small policy, relative to the same without ACLs. Both are measured in turns, so
 * that other load affects them equally.
 */
import { fork } from 'node:child_process'
import { createSocket } from 'node:dgram'
import { Agent, get } from 'node:http'
import { fileURLToPath } from 'node:url'
import { digQuery } from '../test/agent/mesh/dns/client.ts'
import { agentWithHttp } from '../test/support/scenes/agent-parts.ts'
import { dnsServerOf } from '../test/support/network/dns-server.ts'

interface Servers {
  http: number[]
  dns: number[]
  token: string
}

const root = '11111111-2222-3333-4444-555555555555'
const rules = 'service_prefix "web" { policy = "read" } node_prefix "" { policy = "read" } key_prefix "a/" { policy = "write" }'
const clients = 8
const rounds = 41

/** Two agents in one process, which reports its CPU time on request. */
async function serve(): Promise<void> {
  const agents = [await agentWithHttp(), await agentWithHttp({ acl: { tokens: { initialManagement: root } } })]
  for (const { parts } of agents) {
    for (let i = 0; i < 10; i += 1) {
      await parts.catalog.register({
        node: `n${i}`,
        address: `10.0.0.${i}`,
        service: { id: 'web', service: 'web', port: 80 },
        checks: [{ checkId: 'c', name: 'c', serviceId: 'web', status: 'passing' }],
      })
    }
  }
  const put = async (path: string, body: unknown) => {
    const headers = { 'X-Consul-Token': root }
    const answer = await fetch(`${agents[1]!.url}${path}`, { method: 'PUT', headers, body: JSON.stringify(body) })
    return answer.text()
  }
  await put('/v1/acl/policy', { Name: 'small', Rules: rules })
  const { SecretID: token } = JSON.parse(await put('/v1/acl/token', { Policies: [{ Name: 'small' }] })) as { SecretID: string }
  await put('/v1/agent/token/default', { Token: token })
  const servers = await Promise.all(agents.map(dnsServerOf))
  process.on('message', () => process.send!(process.cpuUsage()))
  const ports: Servers = { http: agents.map(each => each.server.port), dns: servers.map(each => each.port), token }
  process.send!(ports)
}

async function measure(): Promise<void> {
  const child = fork(fileURLToPath(import.meta.url), ['serve'])
  const next = <T>() => new Promise<T>(resolve => child.once('message', message => resolve(message as T)))
  const { http, dns, token } = await next<Servers>()
  const cpu = async () => {
    const told = next<NodeJS.CpuUsage>()
    child.send('cpu')
    const { user, system } = await told
    return user + system
  }
  const agent = new Agent({ keepAlive: true, maxSockets: clients })
  const read = (which: number) =>
    new Promise<void>((resolve, reject) => {
      const options = { port: http[which], host: '127.0.0.1', path: '/v1/health/service/web', agent, headers: { 'X-Consul-Token': token } }
      get(options, answer => answer.resume().once('end', resolve)).once('error', reject)
    })
  const sockets = Array.from({ length: clients }, () => createSocket('udp4'))
  const question = digQuery('web.service.consul', 'A')
  const ask = (which: number, client: number) =>
    new Promise<void>(resolve => {
      const socket = sockets[client]!
      const lost = setTimeout(resolve, 1000)
      socket.once('message', () => {
        clearTimeout(lost)
        resolve()
      })
      socket.send(question, dns[which], '127.0.0.1')
    })
  for (const [name, count, once] of [
    ['health/service', 600, read],
    ['DNS', 1500, ask],
  ] as const) {
    const run = async (which: number) => {
      const before = await cpu()
      const one = async (client: number) => {
        for (let i = client; i < count; i += clients) await once(which, client)
      }
      await Promise.all(sockets.map((_, client) => one(client)))
      return ((await cpu()) - before) / count
    }
    const pairs: [number, number][] = []
    for (let i = 0; i < rounds; i += 1) {
      const first = await run(i % 2)
      const second = await run(1 - (i % 2))
      pairs.push(i % 2 === 0 ? [first, second] : [second, first])
    }
    const middle = (values: number[]) => values.sort((a, b) => a - b)[values.length >> 1]!
    const [off, on, ratio] = [middle(pairs.map(each => each[0])), middle(pairs.map(each => each[1])), middle(pairs.map(([a, b]) => b / a))]
    console.log(`${name}: ${off.toFixed(1)} us without, ${on.toFixed(1)} us with a small policy, ratio ${ratio.toFixed(3)}`)
  }
  child.kill()
  for (const socket of sockets) socket.close()
  agent.destroy()
}

await (process.argv[2] === 'serve' ? serve() : measure())
