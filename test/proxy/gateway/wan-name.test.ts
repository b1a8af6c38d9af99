// A mesh gateway whose WAN address is a host name, in a private network with its own hosts file and resolver.
import { execFileSync } from 'node:child_process'
import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import { appendFileSync, writeFileSync } from 'node:fs'
import { connect } from 'node:net'
import { join } from 'node:path'
import t from 'tap'
import { enterNetwork, networkUnavailable, Site } from '../../../bench/wan/network.ts'
import { loudly } from '../../support/go-program.ts'
import { ClusterProcess, type Running, until } from '../../support/processes.ts'

const skip = loudly(networkUnavailable())
if (!skip) enterNetwork()

t.test('readiness does not depend on the WAN name', { skip }, async t => {
  const { directory } = new Site('home')
  const files = { hosts: '127.0.0.1 localhost own.test\n', 'resolv.conf': 'nameserver 127.0.0.53\noptions timeout:30 attempts:5\n' }
  for (const [name, text] of Object.entries(files)) {
    writeFileSync(join(directory, name), text)
    execFileSync('mount', ['--bind', join(directory, name), `/etc/${name}`])
  }
  const cluster = await ClusterProcess.startInsecure('west')
  t.teardown(() => cluster.stop())
  const ready = (name: string, port: number) =>
    cluster.proxy(name, 'gateway', '--name', name, '--address', `127.0.0.1:${port}`, '--wan-address', `${name}.test:${port}`)

  // A gateway may be ready before its lookup has ended.
  const logs = (gateway: Running, text: string) => until(text, async () => gateway.log().includes(text))

  await t.resolves(logs(await ready('own', 8441), 'is a name of the LAN address'), 'a name of its own address is recognized')

  await t.resolves(logs(await ready('late', 8442), 'the name does not resolve here'), 'an unknown name is reported')
  appendFileSync(join(directory, 'hosts'), '127.0.0.2 late.test\n')
  await t.resolves(until('the name is bound once it resolves', () => once(connect(8442, '127.0.0.2').end(), 'connect')))

  const silent = createSocket('udp4').bind(53, '127.0.0.53').unref()
  const [gateway] = await Promise.all([ready('silent', 8443), once(silent, 'message')])
  t.notMatch(gateway.log(), 'does not resolve', 'ready while the lookup is in flight')
  await gateway.stop('SIGKILL')
})
