// An Envoy is sent an access log only for a directory that the host of its agent allows.
import { mkdirSync, symlinkSync } from 'node:fs'
import t from 'tap'
import { RefusedSettings } from '../../src/agent/apis/xds/refused-settings.ts'
import { createLogger } from '../../src/lib/log.ts'
import type { Self } from '../../src/mesh/snapshot/snapshot.ts'

function scene(env: NodeJS.ProcessEnv) {
  const lines: string[] = []
  const settings = new RefusedSettings(createLogger({ stream: { write: (line: string) => lines.push(line) } }), env)
  const isSent = (path: string, type = 'file') => settings.usable({ accessLogs: { type, path } } as Self).accessLogs !== undefined
  return { lines, isSent }
}

t.test('the usual directories are allowed, and no way out of them', async t => {
  const { isSent } = scene({ LOGS_DIRECTORY: '/logs' })
  const allowed = ['/var/log/envoy/a.log', '/var/log/consul/web//a.log', '/logs/a', '/dev/stdout']
  const others = ['/home/web/a.log', '/var/log/envoy/../a.log', '/var/log/envoy2/a.log', 'var/log/envoy/a.log', '']
  t.same(
    [...allowed, ...others].filter(path => isSent(path)),
    allowed,
  )
  t.ok(isSent('', 'stdout'))
})

t.test('the variable replaces them, and a path that is left out is logged once', async t => {
  const { lines, isSent } = scene({ ISTHMUS_ACCESS_LOG_DIRS: '/a:/b/' })
  t.same(
    ['/b/x', '/var/log/envoy/x', '/var/log/envoy/x', '/a/x'].map(path => isSent(path)),
    [true, false, false, true],
  )
  t.equal(lines.length, 1)
  t.match(lines[0], /gets no access log: this host allows access logs in \/a, \/b\/; .*ISTHMUS_ACCESS_LOG_DIRS=DIRECTORY/)
})

t.test('no link leads out of an allowed directory', async t => {
  const root = t.testdir()
  mkdirSync(`${root}/real`)
  for (const [link, target] of Object.entries({ logs: 'real', 'real/out': '', 'real/keys.log': 'keys' }))
    symlinkSync(`${root}/${target}`, `${root}/${link}`)
  const { isSent } = scene({ ISTHMUS_ACCESS_LOG_DIRS: `${root}/logs` })
  t.ok(isSent(`${root}/logs/a.log`), 'the directory itself may be a link')
  t.notOk(isSent(`${root}/logs/out/a.log`), 'a directory in it may not')
  t.notOk(isSent(`${root}/logs/keys.log`), 'nor may the file')
})
