// Log lines are written or counted: a full disk, and slow or closed readers, never affect the code that logs.
import { execFileSync, spawn } from 'node:child_process'
import { closeSync, constants, openSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { createLogger } from '../../../src/lib/log.ts'
import { LogFile } from '../../../src/agent/lib/log-file.ts'
import { LogOutput } from '../../../src/lib/output/log-output.ts'
import { Syslog } from '../../../src/agent/lib/syslog.ts'
import { needsLinux } from '../../support/needs.ts'
import { eventually } from '../../support/until.ts'

t.test('lines that cannot be written are counted, and the next one that can be says how many', { skip: needsLinux('/dev/full') }, t => {
  const dir = t.testdir()
  const [full, free] = [openSync('/dev/full', 'w'), openSync(join(dir, 'log'), 'w')]
  let descriptor = full
  const output = new LogOutput(() => descriptor)
  const logger = createLogger({ stream: output })
  logger.info('one')
  logger.info('two')
  t.equal(output.lost, 2)
  descriptor = free
  logger.info('three')
  t.equal(output.lost, 0)
  const lines = readFileSync(join(dir, 'log'), 'utf8').trim().split('\n')
  t.match(
    lines.map(line => JSON.parse(line) as unknown),
    [{ level: 'warn', lost: 2, msg: 'log lines were lost because they could not be written' }, { msg: 'three' }],
  )
  for (const each of [full, free]) closeSync(each)
  output.write('after the file was closed\n')
  t.equal(output.lost, 1)
  t.end()
})

t.test('a reader that does not read holds up one line, and none after it', { skip: needsLinux('its pipe buffers') }, t => {
  const pipe = join(t.testdir(), 'pipe')
  execFileSync('mkfifo', [pipe])
  const descriptor = openSync(pipe, constants.O_RDWR | constants.O_NONBLOCK)
  t.teardown(() => closeSync(descriptor))
  const output = new LogOutput(descriptor)
  const line = `${'x'.repeat(4095)}\n`
  const waits = t.capture(Atomics, 'wait')
  while (output.lost === 0) output.write(line)
  t.equal(waits().length > 0, true)
  for (let i = 0; i < 100; i += 1) output.write(line)
  t.equal(output.lost, 101)
  t.same(waits(), [])
  t.end()
})

t.test('a process whose standard error and output are closed pipes goes on', async t => {
  const module = new URL('../../../src/lib/log.ts', import.meta.url).href
  const script = `import { createLogger } from ${JSON.stringify(module)}
    const logger = createLogger()
    process.stdin.once('data', () => { for (let i = 0; i < 100; i++) logger.warn('x'); process.exit(7) })
    logger.info('ready')`
  const child = spawn(process.execPath, ['--input-type=module', '-e', script], { stdio: 'pipe' })
  await new Promise(resolve => child.stderr.once('data', resolve))
  child.stdout.destroy()
  child.stderr.destroy()
  await new Promise(resolve => child.stderr.once('close', resolve))
  child.stdin.write('go\n')
  t.equal(await new Promise(resolve => child.once('exit', resolve)), 7)
})

t.test('a log file is put aside by its size and age, and the oldest go', t => {
  const dir = t.testdir()
  let now = 1000
  const file = new LogFile({ path: `${dir}/`, maxBytes: 10, maxAgeMs: 60_000, keep: 2, now: () => now })
  t.equal(file.path, join(dir, 'isthmus.log'))
  for (const line of ['aaaaaa\n', 'bbbbbb\n', 'cccccc\n', 'dddddd\n']) {
    file.write(line)
    now += 1
  }
  const content = () =>
    readdirSync(dir)
      .sort()
      .map(name => [name, readFileSync(join(dir, name), 'utf8')])
  t.same(content(), [
    ['isthmus-1002.log', 'bbbbbb\n'],
    ['isthmus-1003.log', 'cccccc\n'],
    ['isthmus.log', 'dddddd\n'],
  ])
  now += 60_000
  file.write('e\n')
  t.same(content().at(-1), ['isthmus.log', 'e\n'])
  file.close()
  file.write('f\n')
  t.same(content().at(-1), ['isthmus.log', 'e\nf\n'])
  file.close()
  now += 60_000
  file.write('g\n')
  t.same(content().at(-1), ['isthmus.log', 'g\n'], 'a file that is opened again keeps its age')
  file.close()
  now += 1
  file.write('hhhhhhhh\n')
  t.same(content().at(-1), ['isthmus.log', 'hhhhhhhh\n'], 'and its size')
  file.close()
  t.throws(() => new LogFile({ path: '/dev/null/x', maxBytes: 0, maxAgeMs: 1, keep: 0 }).open())
  t.end()
})

t.test('the newest files are kept after the clock was set back', async t => {
  const dir = t.testdir({ 'isthmus-9000.log': 'old\n' })
  const file = new LogFile({ path: `${dir}/`, maxBytes: 10, maxAgeMs: 60_000, keep: 1, now: () => 1000 })
  for (const line of ['aaaaaa\n', 'bbbbbb\n']) file.write(line)
  file.close()
  t.same(readdirSync(dir).sort(), ['isthmus-9001.log', 'isthmus.log'])
})

t.test(
  'syslog gets each line with its severity, through the program that the system has for it',
  { skip: process.platform === 'win32' },
  async t => {
    const dir = t.testdir()
    const program = join(dir, 'logger')
    writeFileSync(program, `#!/bin/sh\n[ $# = 1 ] && exit\necho "$@" > ${dir}/args\ncat > ${dir}/lines\necho > ${dir}/done\n`, {
      mode: 0o755,
    })
    const syslog = Syslog.open('LOCAL3', program)!
    const logger = createLogger({ stream: syslog })
    logger.info('one')
    logger.error('two')
    syslog.close()
    while (!readdirSync(dir).includes('done')) await new Promise(resolve => setTimeout(resolve, 20))
    t.equal(readFileSync(join(dir, 'args'), 'utf8'), '-t isthmus -p local3.info --prio-prefix\n')
    t.match(readFileSync(join(dir, 'lines'), 'utf8'), /^<6>\{"level":"info".*\n<3>\{"level":"error".*\n$/)
    const none = Syslog.open('LOCAL0', join(dir, 'missing'))!
    none.write('x\n')
    await new Promise(resolve => setTimeout(resolve, 50))
    none.write('x\n')
    t.pass('a program that is not there costs lines only')
  },
)

t.test('a logger without --prio-prefix gets the severity as an argument', { skip: process.platform === 'win32' }, async t => {
  const dir = t.testdir()
  const program = join(dir, 'logger')
  writeFileSync(program, `#!/bin/sh\n[ $# = 4 ] || exit 1\ncat > ${dir}/part$$\nmv ${dir}/part$$ ${dir}/$4\n`, { mode: 0o755 })
  const syslog = Syslog.open('LOCAL3', program)!
  for (const line of ['[INFO] one\n', '[ERROR] two\n', '[INFO] three\n']) syslog.write(line)
  syslog.close()
  await eventually(() => readdirSync(dir).filter(name => name.startsWith('local3')).length === 2)
  t.equal(readFileSync(join(dir, 'local3.info'), 'utf8'), '[INFO] one\n[INFO] three\n')
  t.equal(readFileSync(join(dir, 'local3.err'), 'utf8'), '[ERROR] two\n')
})
