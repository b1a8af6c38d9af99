// The operator sees the TCP connections that stay at a failover target after the preferred target has recovered.
import { once } from 'node:events'
import { connect, createServer, type AddressInfo, type Socket } from 'node:net'
import t from 'tap'
import { freePorts } from '../../support/free-ports.ts'
import { ClusterProcess, until } from '../../support/processes.ts'
import { registerWeb } from '../../support/scenes/two-clusters.ts'

t.setTimeout(180_000)
const cluster = await ClusterProcess.startInsecure('east')
t.teardown(() => cluster.stop())
const [port] = (await freePorts(1)) as [number]

/** Starts a service that greets each connection with its name. */
async function startService(Name: string): Promise<void> {
  const app = createServer(socket =>
    socket
      .on('error', () => {})
      .resume()
      .write(Name),
  )
  await once(app.listen(0, '127.0.0.1').unref(), 'listening')
  const { port: Port } = app.address() as AddressInfo
  await cluster.api('PUT', '/v1/agent/service/register', { Name, Port, Connect: { SidecarService: {} } })
  await cluster.api('PUT', '/v1/config', { Kind: 'service-intentions', Name, Sources: [{ Name: 'web', Action: 'allow' }] })
  await cluster.proxy(Name, 'sidecar', '--for', Name)
}

const openTo = (name: string) =>
  until(`a connection reaches ${name}`, async () => {
    const socket: Socket = connect(port, '127.0.0.1').on('error', () => {})
    const [greeting] = await Promise.race([once(socket, 'data'), once(socket, 'close')])
    if (String(greeting) === name) return socket
    socket.destroy()
    return false
  })

const status = async () => (await cluster.cli('status')).stdout.replaceAll(/\s+/g, ' ')

await t.test('status counts the connections that remain at a failover target, until they close', async t => {
  await startService('standby')
  await cluster.api('PUT', '/v1/config', { Kind: 'service-resolver', Name: 'db', Failover: { '*': { Service: 'standby' } } })
  await registerWeb(cluster, [{ DestinationName: 'db', LocalBindPort: port }])
  await cluster.proxy('web', 'sidecar', '--for', 'web')
  const remaining = [await openTo('standby'), await openTo('standby')]
  await until('the sidecar has reported them', async () => (await cluster.cli('top', '--once')).stdout.includes('-> db'))
  t.notMatch(await status(), 'at the failover target', 'connections at the target in use are not reported')

  await startService('db')
  const preferred = await openTo('db')
  const text = '2 TCP connections from web to db remain at the failover target standby'
  await t.resolves(
    until('the connections are reported', async () => (await status()).includes(text)),
    'they are after the recovery',
  )
  t.match(await cluster.cli('check'), { code: 0, stdout: /2 TCP connections/ }, 'check only warns')

  for (const socket of remaining) socket.destroy()
  await t.resolves(
    until('the problem ends', async () => !(await status()).includes('at the failover target')),
    'it ends when they close',
  )
  preferred.destroy()
})
