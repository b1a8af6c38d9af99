// The sidecars of one shared process, behind a client agent, compete for a metrics port until the advice of `status` is followed.
import t from 'tap'
import { freePorts } from '../../support/free-ports.ts'
import { call, ClusterProcess, until } from '../../support/processes.ts'

t.setTimeout(240_000)

t.test('with port 0, discovery lists each proxy of a host', async t => {
  const encrypt = Buffer.alloc(32, 7).toString('base64')
  const server = await ClusterProcess.startInsecure('dc1', { encrypt })
  t.teardown(() => server.stop())
  const retry_join = [`127.0.0.1:${server.ports.server}`]
  const host = await ClusterProcess.startInsecure('dc1', { node_name: 'host', server: false, encrypt, retry_join })
  t.teardown(() => host.stop())
  const bindAt = (address: string) =>
    server.api('PUT', '/v1/config', { Kind: 'proxy-defaults', Name: 'global', Config: { envoy_prometheus_bind_addr: address } })
  const listedAt = async (agent: ClusterProcess) =>
    ((await agent.api('GET', '/v1/isthmus/scrape-targets')).json as { targets: [string] }[]).map(each => each.targets[0])
  const scraped = async (target: string) => /service="(\w+)"/.exec((await call(Number(target.split(':')[1]), '/metrics')).text)?.[1] ?? ''
  const servicesAt = async (targets: string[]) => (await Promise.all(targets.map(scraped))).sort().join()
  const problems = async () => (await server.cli('top', '--once')).stdout

  await bindAt(`127.0.0.1:${(await freePorts(1))[0]}`)
  for (const Name of ['api', 'web']) await host.api('PUT', '/v1/agent/service/register', { Name, Port: 9, Connect: { SidecarService: {} } })
  await host.proxy('all', 'sidecar', '--all')
  const advised = await until('a sidecar lacks the port', async () => /bind_addr, set that to (\S+), so/.exec(await problems())?.[1])
  await bindAt(advised)
  await until('both are listed', async () => (await listedAt(host)).length === 2)
  const targets = await listedAt(host)
  t.equal(await servicesAt(targets), 'api,web', 'each target serves the metrics of its own sidecar')
  await t.resolves(
    until('the problem ends', async () => !(await problems()).includes('Prometheus lacks')),
    'the advice ends the problem',
  )

  await host.restartProxy('all')
  await t.resolves(
    until('the ports answer', async () => (await servicesAt(targets)) === 'api,web'),
    'a hot restart keeps the ports',
  )
  await server.restartAgent()
  t.same(await listedAt(server), targets, 'a restarted server lists them at once')
})
