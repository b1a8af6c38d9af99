// The supervisor of workers that misbehave: what they bound stays, and one that cannot be started is no reason to wait for it for ever.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { closeSync, copyFileSync, openSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import t from 'tap'
import { Supervisor } from '../../../src/cli/process/supervisor.ts'
import { startSuccessor } from '../../../src/cli/process/successor.ts'
import { createLogger, silentLogger } from '../../../src/lib/log.ts'
import { InheritedSockets } from '../../../src/proxy/sockets/inherited.ts'
import { needsLinux } from '../../support/needs.ts'
import { cliPath } from '../../support/processes.ts'
import { eventually, within } from '../../support/until.ts'
import { holdTimers } from '../../support/timers.ts'

const start = (count: number, logger = silentLogger()) =>
  Supervisor.start({
    count,
    inherited: new Map(),
    sockets: new InheritedSockets(new Map(), false),
    admin: undefined,
    logger,
  })

t.test('a socket that was just bound is kept, whatever another worker says meanwhile', async t => {
  const [, program] = process.argv
  process.argv[1] = fileURLToPath(new URL('../../support/worker-stand-in.js', import.meta.url))
  const supervisor = await start(2)
  process.argv[1] = program!
  t.teardown(() => supervisor.close())
  await supervisor.serving()
  await new Promise(resolve => setTimeout(resolve, 300))
  t.equal(supervisor.descriptors().has('x'), true)
  await supervisor.drain()
})

t.test('a worker that cannot be started is tried again, and not waited for at the end', async t => {
  const timers = () => process.getActiveResourcesInfo().filter(each => each === 'Timeout').length
  const before = timers()
  const { execPath } = process
  process.execPath = '/nowhere/node'
  const supervisor = await start(1)
  t.teardown(() => {
    process.execPath = execPath
    return supervisor.close()
  })
  await new Promise(resolve => setTimeout(resolve, 50))
  holdTimers(t, 2000)
  await within('it drains without a timeout', supervisor.drain())
  t.equal(timers(), before, 'nothing keeps the process')
})

t.test(
  'a program that is being written ends neither a supervisor nor a proxy that is to be replaced',
  { skip: needsLinux('ETXTBSY') },
  async t => {
    const program = join(t.testdir(), 'node')
    copyFileSync('/bin/sh', program)
    const writer = openSync(program, 'r+')
    const { execPath } = process
    t.teardown(() => {
      process.execPath = execPath
      closeSync(writer)
    })
    const problems = new Set<string>()
    const write = (line: string) => {
      const { msg, error, problem } = JSON.parse(line) as Record<string, string>
      problems.add(`${msg}: ${error ?? problem}`)
    }
    const logger = createLogger({ level: 'err', stream: { write } })
    process.execPath = '/nowhere/node'
    const supervisor = await start(1, logger)
    process.execPath = program
    await eventually(() => problems.size > 1)
    await supervisor.close()
    t.equal(await startSuccessor(new Map(), logger).ready, false)
    t.same(
      [...problems],
      [
        'cannot communicate with a worker: spawn /nowhere/node ENOENT',
        'starting a worker failed; retrying: spawn ETXTBSY',
        'hot restart could not start a new process; this process continues: spawn ETXTBSY',
      ],
    )
  },
)

t.test('a worker whose supervisor ends while it starts ends as well, and supervises nobody', async t => {
  const child = spawn(
    process.execPath,
    [cliPath, 'sidecar', '--id', 'web-sidecar-proxy', '--workers', '2', '--http-addr', 'http://127.0.0.1:9'],
    {
      env: { ...process.env, ISTHMUS_PROCESS: 'worker' },
      stdio: ['ignore', 'ignore', 'pipe', 'ipc'],
    },
  )
  t.teardown(() => child.kill('SIGTERM'))
  let said = ''
  child.stderr!.on('data', chunk => (said += String(chunk)))
  child.disconnect()
  const late = new Promise(resolve => setTimeout(resolve, 8000, 'late').unref())
  t.not(await Promise.race([once(child, 'exit'), late]), 'late')
  t.notMatch(said, 'worker started')
})
