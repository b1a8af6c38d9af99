// `isthmus up --foreground` runs its steps in a child, and behaves as one process.
import { once } from 'node:events'
import { existsSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { processExists } from '../../src/lib/host/process-identity.ts'
import { freePorts } from '../support/free-ports.ts'
import { needsLinux } from '../support/needs.ts'
import { cliPath, start, until, type Running } from '../support/processes.ts'
import { hostNamed } from '../support/scenes/up-hosts.ts'

t.setTimeout(300_000)
const options = { skip: needsLinux('further loopback addresses') }

const procFile = (pid: number, name: string) => readFileSync(`/proc/${pid}/${name}`, 'utf8')
const childrenOf = ({ child }: Running) => procFile(child.pid!, `task/${child.pid}/children`).split(' ').filter(Boolean).map(Number)

/** The shell expands `flags`, and is replaced by the supervisor. */
function startUp(t: Test, flags = '') {
  const host = hostNamed('acme')
  const line = `exec "$0" "$1" up --foreground --name acme --bind ${host.address} ${flags}`
  const up = start('bash', ['-c', line, process.execPath, cliPath], host.env)
  t.teardown(() => up.stop())
  const hasAgent = () => until('the agent has started', async () => existsSync(join(host.directory, 'agent', 'pid')), 120_000)
  return { host, up, hasAgent, exited: once(up.child, 'close') }
}

t.test('a command that starts no host ends with the exit code of its steps', options, async t => {
  const [help, mistake] = [startUp(t, '--help'), startUp(t, '--no-such-flag')]
  t.equal((await help.exited)[0], 0, 'the help')
  t.equal((await mistake.exited)[0], 1, 'an unknown flag')
  t.match(mistake.up.log(), "unknown option '--no-such-flag'", 'which is named')
})

t.test('the steps read an inherited descriptor, and only the host remains', options, async t => {
  const [port] = await freePorts(1)
  const url = `http://127.0.0.1:${port}/s3cret`
  const { host, up } = startUp(t, `--notify @<(echo ${url}) --heartbeat ${url}`)
  await until('the host is up', async () => up.log().includes('\nNext'), 120_000)
  t.equal(readFileSync(join(host.directory, 'agent', 'notify-url'), 'utf8'), `${url}\n`, 'the file was read')
  t.notMatch(procFile(up.child.pid!, 'cmdline'), 's3cret', 'the process list has no URL')
  await until('the steps have exited', async () => childrenOf(up).every(pid => !procFile(pid, 'cmdline').startsWith('isthmus up')))
  t.match(procFile(host.pids()[2]!, 'environ'), 'MALLOC_ARENA_MAX=1', 'the processes have the settings of malloc')
})

t.test('a command waits for the host even before the steps have started', options, async t => {
  const { host, up } = startUp(t)
  await until('the steps have a process', async () => childrenOf(up).length > 0, undefined, 5)
  t.match(await host.run('status'), { code: 0, stdout: /^acme: no partners/ })
})

t.test('an interrupted first start leaves nothing behind', options, async t => {
  const { host, up, hasAgent, exited } = startUp(t)
  await hasAgent()
  up.child.kill('SIGINT')
  t.equal((await exited)[0], 0, 'the command ends without an error')
  t.notOk(existsSync(host.directory), 'the data directory is gone')
})

t.test('the steps end with a killed supervisor', options, async t => {
  const { up, hasAgent } = startUp(t)
  await hasAgent()
  const children = childrenOf(up)
  up.child.kill('SIGKILL')
  await until('all children have exited', async () => !children.some(processExists))
  t.notMatch(up.log(), 'is up', 'they report no success')
})

t.test('the host stops if its steps are killed', options, async t => {
  const { up, hasAgent, exited } = startUp(t)
  await hasAgent()
  const [steps, ...others] = childrenOf(up)
  process.kill(steps!, 'SIGKILL')
  t.equal((await exited)[0], 137, 'the command fails')
  t.match(up.log(), 'were ended by SIGKILL', 'and says why')
  await until('its processes have exited', async () => !others.some(processExists))
})
