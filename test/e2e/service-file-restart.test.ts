// Proxies that register a service file themselves are replaced like others, although the successor finds its port in use.
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { freePorts } from '../support/free-ports.ts'
import { call, ClusterProcess, isAlive, until } from '../support/processes.ts'

const cluster = await ClusterProcess.startInsecure('east')
t.teardown(() => cluster.stop())

function serviceFile(service: { name: string } & Record<string, unknown>): string {
  const file = join(cluster.directory, `${service.name}.json`)
  writeFileSync(file, JSON.stringify({ service }))
  return file
}

const [port] = (await freePorts(1)) as [number]
for (const [command, id, service] of [
  ['sidecar', 'api-sidecar-proxy', { name: 'api', port: 9 }],
  ['gateway', 'gw', { name: 'gw', kind: 'mesh-gateway', address: '127.0.0.1', port }],
] as const) {
  await t.test(`SIGUSR2 replaces ${command} --service, and the last process deregisters it`, async t => {
    const status = async () => (await cluster.api('GET', `/v1/agent/service/${id}`, undefined, true)).status
    const first = await cluster.proxy(id, command, '--service', serviceFile(service))
    await cluster.restartProxy(id)
    await until('the first one has ended', async () => first.child.exitCode === 0)
    t.equal(await status(), 200)
    process.kill(cluster.pid(id), 'SIGTERM')
    await until('it is deregistered', async () => (await status()) === 404)
  })
}

await t.test('a worker of sidecar --service is started again', async t => {
  const proxy = await cluster.proxy('db', 'sidecar', '--service', serviceFile({ name: 'db', port: 9 }), '--workers', '2')
  const workers = () => [...proxy.log().matchAll(/"pid":(\d+),"msg":"worker started"/g)].map(found => Number(found[1]))
  await until('the log names both workers', async () => workers().length === 2)
  process.kill(workers()[0]!, 'SIGKILL')
  await until('another one serves', async () => workers().length > 2 && (await call(cluster.adminPort('db'), '/ready')).status === 200)
  t.same(workers().map(isAlive), [false, true, true])
})
