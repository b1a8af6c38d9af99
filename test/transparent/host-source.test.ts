// The source address `host`, on a host whose address changes and disappears. With real processes, in a network namespace.
import { execFileSync } from 'node:child_process'
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { Test } from 'tap'
import { freePorts } from '../support/free-ports.ts'
import { call, ClusterProcess, until } from '../support/processes.ts'
import { registerWeb } from '../support/scenes/two-clusters.ts'
import { enterNetwork, router } from './network.ts'

async function run(t: Test): Promise<void> {
  const cluster = await ClusterProcess.startInsecure('dc1')
  t.teardown(() => cluster.stop())
  const [port, upstream] = (await freePorts(2)) as [number, number]
  const sources = new Set<string | undefined>()
  const listen = async (address: string) => {
    const server = createServer(({ socket }, response) => {
      sources.add(socket.remoteAddress)
      response.end(`${socket.remoteAddress} to ${socket.localAddress}`)
    })
    await once(server.listen(port, address).unref(), 'listening')
    return server
  }
  const answers = (text: string) => until(`the app answers ${text}`, async () => (await call(upstream, '/')).text === text)
  const changeAddress = (verb: string, address: string) => execFileSync('ip', ['addr', verb, `${address}/24`, 'dev', 'lo'])
  execFileSync('ip', ['addr', 'del', `${router.ipv4}/24`, 'dev', 'pods'])
  changeAddress('add', '10.1.0.1')

  const first = await listen('0.0.0.0')
  await registerWeb(cluster, [{ DestinationName: 'api', LocalBindPort: upstream }])
  await cluster.proxy('api', 'sidecar', '--as', 'api', '--port', String(port), '--protocol', 'http', '--source-address', 'host')
  await cluster.proxy('web', 'sidecar', '--for', 'web')
  t.ok(await answers('10.1.0.1 to 10.1.0.1'), 'an app on all addresses sees loopback at neither end')

  first.close().closeAllConnections()
  await listen('127.0.0.1')
  t.ok(await answers('10.1.0.1 to 127.0.0.1'), 'an app on 127.0.0.1 is reached from the network address')

  changeAddress('del', '10.1.0.1')
  t.equal((await call(upstream, '/')).status, 503, 'without an address, a call fails instead of waiting on a pooled connection')
  const isExplained = () => call(upstream, '/').then(() => cluster.proxies.get('api')!.log().includes('needs an IPv4 address'))
  t.ok(await until('the sidecar logs the cause', isExplained), 'the log names the cause')

  const other = createServer((_, response) => response.end('another program'))
  changeAddress('add', '10.2.0.1')
  await once(other.listen(port, '10.2.0.1').unref(), 'listening')
  t.ok(await answers('10.2.0.1 to 127.0.0.1'), 'the sidecar follows a new address, and avoids another program there')
  t.same([...sources], ['10.1.0.1', '10.2.0.1'], 'no call came from loopback')
}

if (enterNetwork()) {
  const { default: t } = await import('tap')
  t.setTimeout(180_000)
  await t.test('a sidecar with the source address host', run)
}
