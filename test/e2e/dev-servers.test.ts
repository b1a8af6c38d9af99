// One cluster of three servers with a real etcd, by one command: a killed server is replaced, and everything ends with the command.
import { once } from 'node:events'
import { readdirSync } from 'node:fs'
import { readdir, readFile } from 'node:fs/promises'
import { createServer } from 'node:http'
import { join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import t from 'tap'
import { skipWithoutEtcd } from '../support/etcd.ts'
import { cliPath, start, within } from '../support/processes.ts'
import { temporaryDirectory } from '../support/temporary-directory.ts'
import { eventually, until } from '../support/until.ts'

const options = { skip: skipWithoutEtcd }

function isRunning(pid: number): boolean {
  try {
    return process.kill(pid, 0)
  } catch {
    return false
  }
}

t.test('the demo kills the leader, another one leads, and nothing is left behind', options, async t => {
  const scratch = temporaryDirectory('demo')
  const demo = start(process.execPath, [cliPath, 'dev', '--servers', '3', '--demo', '--once'], { TMPDIR: scratch })
  t.teardown(() => demo.stop('SIGKILL'))
  const code = await within('the demo ends', new Promise(resolve => demo.child.once('exit', resolve)))
  t.equal(code, 0, demo.log())
  const [, former, killed, next] =
    /(server-\d) leads\n[^]*Kill (server-\d), which leads[^]*\n {3}(server-\d) leads after /.exec(demo.log()) ?? []
  t.equal(killed, former, demo.log())
  t.not(next, former)
  t.match(demo.log(), /kv get greeting .*\n {3}hello\n/)
  t.same(await readdir(scratch), [])
})

t.test('all of its processes end with it, also when it is killed', options, async t => {
  const scratch = temporaryDirectory('dev')
  const dev = start(process.execPath, [cliPath, 'dev', '--servers', '2'], { TMPDIR: scratch })
  t.teardown(() => dev.stop('SIGKILL'))
  await until('it prints what to try', async () => /Ctrl-C ends all/.test(dev.log()))
  const servers = [...dev.log().matchAll(/(http:\S+) {3}process (\d+)/g)].map(([, url, pid]) => ({ url: url!, pid: Number(pid) }))
  t.equal(servers.length, 2, dev.log())
  await fetch(`${servers[0]!.url}/v1/kv/a`, { method: 'PUT', body: '1' })
  t.equal(await (await fetch(`${servers[1]!.url}/v1/kv/a?raw`)).text(), '1')
  await dev.stop('SIGKILL')
  await eventually(() => servers.every(({ pid }) => !isRunning(pid)))
})

t.test('another agent that takes a chosen port is not taken for a server of the cluster', options, async t => {
  const scratch = temporaryDirectory('dev')
  const dev = start(process.execPath, [cliPath, 'dev', '--servers', '2'], { TMPDIR: scratch })
  t.teardown(() => dev.stop('SIGKILL'))
  const file = () => readFile(join(scratch, readdirSync(scratch)[0]!, 'server-1.hcl'), 'utf8')
  let port = NaN
  while (Number.isNaN(port))
    port = Number(
      /http += (\d+)/.exec(
        await delay(2)
          .then(file)
          .catch(() => ''),
      )?.[1],
    )
  const other = createServer((_, response) => response.end('{"Config":{"NodeID":"x"},"Servers":[{"Node":"east-1","Leader":true}]}'))
  await once(other.listen(port, '127.0.0.1'), 'listening')
  t.teardown(() => other.close().closeAllConnections())
  await until('it prints what to try', async () => /Ctrl-C ends all/.test(dev.log()))
  t.match(dev.log(), /server-\d leads/)
  t.notMatch(dev.log(), `:${port} `)
})

t.test('without etcd it says what to install', async t => {
  const dev = start(process.execPath, [cliPath, 'dev', '--servers', '3'], { PATH: '/nowhere' })
  t.equal(await within('it ends', new Promise(resolve => dev.child.once('exit', resolve))), 1)
  t.match(dev.log(), /there is no etcd in the PATH; install the package etcd-server/)
})
