// What a service manager is told, by whichever program there is to tell it.
import { spawn } from 'node:child_process'
import { closeSync, copyFileSync, existsSync, openSync, readFileSync, rmSync, symlinkSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t from 'tap'
import { ServiceManager } from '../../../src/cli/process/service-manager.ts'
import { endsWithContainer } from '../../../src/cli/process/successor.ts'
import { createLogger } from '../../../src/lib/log.ts'
import { needsLinux } from '../../support/needs.ts'
import { until } from '../../support/until.ts'

/** Writes each datagram to a file, with a line after it. */
const receiver = `use Socket; socket(my $s, AF_UNIX, SOCK_DGRAM, 0); bind($s, sockaddr_un($ARGV[0])) or die; open(my $f, ">>", $ARGV[1]); $f->autoflush(1);
while (defined recv($s, my $text, 4096, 0)) { print $f "$text\\n--\\n" }`

function find(program: string): string | undefined {
  return (process.env['PATH'] ?? '')
    .split(':')
    .map(each => join(each, program))
    .find(existsSync)
}
const perl = find('perl')

for (const program of ['systemd-notify', 'perl']) {
  const path = find(program)
  const skip = path === undefined || perl === undefined ? `${program} or perl is not installed` : needsLinux('sd_notify')
  t.test(`${program} tells it`, { skip }, async t => {
    const dir = t.testdir({ bin: {}, heard: '' })
    symlinkSync(path!, join(dir, 'bin', program))
    const socket = join(tmpdir(), `isthmus-${process.pid}-${program}`)
    t.teardown(() => rmSync(socket, { force: true }))
    const manager = spawn(perl!, ['-MIO::Handle', '-e', receiver, socket, join(dir, 'heard')], { stdio: 'ignore' })
    t.teardown(() => manager.kill())
    await until('it listens', () => Promise.resolve(existsSync(socket)))
    const env = { PATH: join(dir, 'bin'), NOTIFY_SOCKET: socket }
    const first = new ServiceManager(env)
    await first.ready('web serves')
    await first.reloading()
    const successor = new ServiceManager(env, { isSuccessor: true })
    await successor.ready('two\nlines')
    first.leave()
    await first.stopping(1000)
    await successor.stopping(1500)
    const messages = () =>
      readFileSync(join(dir, 'heard'), 'utf8')
        .split('\n--\n')
        .filter(each => each.includes('=') && each !== 'BARRIER=1')
    await until('all are heard', () => Promise.resolve(messages().length >= 4))
    t.same(
      messages().map(each => each.replace(/USEC=\d{6,}$/, 'USEC=now')),
      [
        'READY=1\nSTATUS=web serves',
        'RELOADING=1\nMONOTONIC_USEC=now',
        `MAINPID=${process.pid}\nREADY=1\nSTATUS=two lines`,
        'STOPPING=1\nEXTEND_TIMEOUT_USEC=now',
      ],
      'and a process that was replaced says nothing more',
    )
  })
}

t.test('a message that cannot be sent costs a log line, and the next one is sent', { skip: needsLinux('ETXTBSY') }, async t => {
  const dir = t.testdir()
  const program = join(dir, 'systemd-notify')
  copyFileSync('/bin/true', program)
  const writer = openSync(program, 'r+')
  const problems: unknown[] = []
  const logger = createLogger({ stream: { write: line => void problems.push((JSON.parse(line) as { problem: string }).problem) } })
  const manager = new ServiceManager({ PATH: dir, NOTIFY_SOCKET: 'x' }, { logger })
  await manager.ready('one')
  closeSync(writer)
  await manager.ready('two')
  t.same(problems, ['systemd-notify: spawn ETXTBSY'])
})

t.test('without a manager nothing is run', async t => {
  const manager = new ServiceManager({ PATH: '/nowhere' })
  await manager.ready('x')
  t.notOk(manager.isNotified)
})

t.test('the first process of a container is not replaced, for the container ends with it', t => {
  t.ok(endsWithContainer(1, 0))
  t.ok(endsWithContainer(7, 1, () => 'tini\n'))
  t.notOk(endsWithContainer(7, 1, () => 'systemd\n'))
  t.notOk(endsWithContainer(7, 5, () => 'tini\n'))
  t.equal(endsWithContainer(), false, 'this test is not the first process')
  t.end()
})
