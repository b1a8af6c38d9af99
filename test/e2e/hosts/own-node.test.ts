/**
 * Proxies without an agent on their host, as in containers: replicas of one service at addresses of their own register at a server, and a caller notices
 * nothing when they are replaced, when one is killed, and when the server is away.
 */
import { writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { join } from 'node:path'
import t from 'tap'
import { freePorts } from '../../support/free-ports.ts'
import { ownNow } from '../../support/own-time.ts'
import { call, cliPath, ClusterProcess, start, until, type Running } from '../../support/processes.ts'
import { checkSpeed } from '../../support/speed.ts'
import { SteadyTraffic } from '../../support/steady-traffic.ts'

t.setTimeout(600_000)

/** Answers with its name. Asked to end, it answers what is open, makes a last call to another service, and ends with 7 if that worked. */
const app = `
import { createServer, get } from 'node:http'
const [name, host, port, upstream] = process.argv.slice(2)
const server = createServer((_, response) => setTimeout(() => response.end(name), 80))
server.listen(Number(port), host, () => console.log('app of ' + name + ' listens'))
process.on('SIGTERM', () => {
  server.close()
  get({ host, port: upstream, agent: false }, response => process.exit(response.statusCode === 200 ? 7 : 1)).on('error', () => process.exit(2))
})
`

interface Instance {
  Node: { Node: string; Address: string }
  Checks: { Status: string }[]
}

t.test('replicas on nodes of their own', async t => {
  const dir = t.testdir({ 'app.mjs': app })
  const web = createServer((_, response) => response.end('web'))
  await new Promise<void>(resolve => web.listen(0, '127.0.0.1', resolve))
  const [upstream, sidecar, appPort, back] = (await freePorts(4)) as [number, number, number, number]
  const cluster = await ClusterProcess.startInsecure('dc1', {
    default_intention_policy: 'allow',
    services: [
      {
        name: 'web',
        port: (web.address() as AddressInfo).port,
        connect: { sidecar_service: { proxy: { upstreams: [{ destination_name: 'api', local_bind_port: upstream }] } } },
      },
    ],
  })
  const replicas = new Map<string, Running>()
  t.teardown(async () => {
    await Promise.all([...replicas.values()].map(each => each.stop()))
    await cluster.stop()
    web.close()
  })
  await cluster.api('PUT', '/v1/config', { Kind: 'service-defaults', Name: 'api', Protocol: 'http' })
  await cluster.proxy('web', 'sidecar', '--for', 'web')

  const healthy = async () =>
    ((await cluster.api('GET', '/v1/health/connect/api')).json as Instance[])
      .filter(each => each.Checks.every(({ Status }) => Status === 'passing'))
      .map(({ Node }) => Node.Address)
      .sort()
  const run = async (host: string) => {
    const definition = {
      service: {
        name: 'api',
        port: appPort,
        connect: {
          sidecar_service: {
            port: sidecar,
            proxy: {
              local_service_address: host,
              upstreams: [{ destination_name: 'web', local_bind_address: host, local_bind_port: back }],
            },
          },
        },
      },
    }
    const file = join(dir, `${host}.json`)
    writeFileSync(file, JSON.stringify(definition))
    const flags = ['--service', file, '--http-addr', `http://127.0.0.1:${cluster.ports.http}`, '--address', host]
    const program = [process.execPath, join(dir, 'app.mjs'), host, host, String(appPort), String(back)]
    const running = start(process.execPath, [cliPath, 'run', ...flags, '--', ...program])
    replicas.set(host, running)
    const hasEnded = () => running.child.exitCode !== null
    await until(`${host} serves`, async () => hasEnded() || (await healthy()).includes(host))
    if (hasEnded()) throw new Error(`${host} ended: ${running.log()}`)
    return running
  }
  await run('127.0.0.2')
  await run('127.0.0.3')
  const reached = () => call(upstream, '/')
  await until('a call arrives', async () => (await reached()).status === 200)
  const nodes = ((await cluster.api('GET', '/v1/health/connect/api')).json as Instance[]).map(({ Node }) => Node.Node)
  t.equal(new Set(nodes).size, 2, 'replicas on hosts of one name have nodes of their own')

  await t.test('are replaced one by one without a failed request', async t => {
    const traffic = new SteadyTraffic(upstream, { keepAlive: 6, fresh: 3 })
    for (const host of ['127.0.0.2', '127.0.0.3', '127.0.0.2']) {
      await traffic.reached(traffic.done + 100)
      const before = replicas.get(host)!
      await before.stop()
      t.equal(before.child.exitCode, 7, `the program has made its last call, and its exit code counts; ${before.log()}`)
      t.notOk((await healthy()).includes(host))
      await run(host)
    }
    await traffic.end()
    t.same(traffic.failures, [])
    t.ok(traffic.done > 300, `${traffic.done} requests`)
  })

  await t.test('leave the routing when they are killed', async t => {
    const traffic = new SteadyTraffic(upstream, { keepAlive: 6, fresh: 3, isRight: ({ status }) => status === 200 })
    await traffic.reached(100)
    const killed = ownNow()
    await replicas.get('127.0.0.3')!.stop('SIGKILL')
    await until('it is gone', async () => (await healthy()).join() === '127.0.0.2', undefined, 20)
    checkSpeed(t, 'it is gone', ownNow() - killed, 5000)
    await traffic.reached(traffic.done + 200)
    await traffic.end()
    // What a killed process was answering is lost.
    t.ok(traffic.failures.length <= 9, traffic.failures.join('\n'))
  })

  await t.test('serve on while the server is away, and register again when it is back', async t => {
    const traffic = new SteadyTraffic(upstream, { keepAlive: 6, fresh: 3 })
    await cluster.killAgent()
    await traffic.reached(200)
    await cluster.restartAgent()
    await until('it is registered', async () => (await healthy()).includes('127.0.0.2'))
    await traffic.reached(traffic.done + 200)
    await traffic.end()
    t.same(traffic.failures, [])
  })
})
