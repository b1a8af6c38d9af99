// A process whose reader has stalled goes on and ends, also after a child has made the shared descriptors blocking.
import { execFileSync, spawn } from 'node:child_process'
import { once } from 'node:events'
import { closeSync, openSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { needsProc } from '../../support/needs.ts'
import { within } from '../../support/until.ts'

/** Exits with 7 if the descriptor is blocking at the end, as the child's program would expect. */
const script = `
  import { spawnSync } from 'node:child_process'
  import { constants, readFileSync } from 'node:fs'
  import { LogOutput } from ${JSON.stringify(new URL('../../../src/lib/output/log-output.ts', import.meta.url))}
  import { LogWriter } from ${JSON.stringify(new URL('../../../src/proxy/telemetry/log-writer.ts', import.meta.url))}
  void [process.stdout, process.stderr]
  spawnSync('true', { stdio: 'inherit' })
  const line = 'x'.repeat(999) + '\\n'
  const log = new LogOutput(2)
  while (log.lost === 0) log.write(line)
  const accessLog = new LogWriter('/dev/stdout', { dropped: { count: 0 }, failures: { report() {} } })
  for (let i = 0; i < 2000; i++) accessLog.write(Buffer.from(line))
  await accessLog.close(100)
  const flags = parseInt(/flags:\\s*(\\d+)/.exec(readFileSync('/proc/self/fdinfo/2', 'utf8'))[1], 8)
  process.exit(flags & constants.O_NONBLOCK ? 8 : 7)`

for (const kind of ['socket', 'pipe']) {
  t.test(`logs to a ${kind} that is not read`, { skip: needsProc() }, async t => {
    let output: 'pipe' | number = 'pipe'
    if (kind === 'pipe') {
      const path = join(t.testdir(), 'pipe')
      execFileSync('mkfifo', [path])
      const descriptor = (output = openSync(path, 'r+'))
      t.teardown(() => closeSync(descriptor))
    }
    // What Node calls a pipe is a socket.
    const child = spawn(process.execPath, ['--input-type=module', '-e', script], { stdio: ['ignore', output, output] })
    t.teardown(() => void child.kill('SIGKILL'))
    t.same(await within('it ends', once(child, 'exit')), [7, null])
  })
}
