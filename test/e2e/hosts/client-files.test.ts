// Agents that join a server, as processes, with configuration files as they are written for Consul's clients.
import { readFile, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import t from 'tap'
import { freePorts } from '../../support/free-ports.ts'
import { cliPath, ClusterProcess, start, until } from '../../support/processes.ts'

t.setTimeout(600_000)

const encrypt = Buffer.alloc(32, 7).toString('base64')

t.test('a client joins by its file, and leaves when it is stopped unless it is told to stay', async t => {
  const server = await ClusterProcess.startInsecure('west', { server: true, encrypt })
  t.teardown(() => server.stop())
  const nodes = async () => ((await server.api('GET', '/v1/catalog/nodes')).json as { Node: string }[]).map(each => each.Node)
  const startClient = async (node_name: string, settings: object) => {
    const services = [{ name: `on-${node_name}`, port: 8080 }]
    const retry_join = [`127.0.0.1:${server.ports.server}`]
    const client = await ClusterProcess.startInsecure('west', { node_name, services, server: false, retry_join, encrypt, ...settings })
    t.teardown(() => client.stop())
    return client
  }
  const [leaving, staying] = [await startClient('leaving', {}), await startClient('staying', { leave_on_terminate: false })]
  const services = async () => Object.keys((await server.api('GET', '/v1/catalog/services')).json as object)
  await until('both have registered their services', async () => (await services()).length === 3)
  t.same(await nodes(), ['leaving', 'staying', 'west-1'])
  t.match((await leaving.api('GET', '/v1/catalog/service/on-staying')).json, [{ Node: 'staying', ServicePort: 8080 }])

  const file = join(staying.directory, 'agent.json')
  await writeFile(file, (await readFile(file, 'utf8')).replace('on-staying', 'reloaded'))
  staying.agent.child.kill('SIGHUP')
  const isReloaded = async () => String(await services()) === 'consul,on-leaving,reloaded'
  await t.resolves(until('the new service has replaced the old one', isReloaded), 'the changed file counts')

  await Promise.all([leaving.agent.stop('SIGTERM'), staying.agent.stop('SIGTERM')])
  const toLeave = () =>
    [...server.agent.log().matchAll(/"node":"([\w-]+)".*the node leaves unless it reconnects in time/g)].map(each => each[1])
  await until('the server knows of it', async () => toLeave().length > 0)
  t.same(toLeave(), ['leaving'])
  await until('one of them has left', async () => (await nodes()).length < 3)
  t.same(await nodes(), ['staying', 'west-1'])
  t.same(await services(), ['consul', 'reloaded'])
  await leaving.restartAgent()
  t.same(await nodes(), ['leaving', 'staying', 'west-1'], 'it is back after a start')
})

t.test('an agent that waits for its servers ends with the first signal', async t => {
  const [port] = (await freePorts(1)) as [number]
  const address = [`--retry-join=127.0.0.1:${port}`, '--encrypt', encrypt, '--bind=127.0.0.1', '--http-port=0', '--dns-port=0']
  const agent = start(process.execPath, [cliPath, 'agent', '--data-dir', t.testdir(), ...address])
  t.teardown(() => agent.stop('SIGKILL'))
  await until('it has tried to join', async () => /joining the cluster failed; trying again/.test(agent.log()))
  await agent.stop()
  t.same(agent.child.exitCode, 0, 'the agent exits with code 0')
  t.same(agent.child.signalCode, null, 'it is not killed by the signal')
})
