// A pid file takes the place of a regular file or of nothing.
import { lstatSync, readdirSync, readFileSync, symlinkSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { PidFile } from '../../../src/cli/process/pid-file.ts'
import { silentLogger } from '../../../src/lib/log.ts'

t.test('a process that could not start gives back the file of the one that runs', t => {
  const dir = t.testdir({ taken: '1\n' })
  for (const name of ['taken', 'free']) {
    const file = new PidFile(join(dir, name), silentLogger())
    file.write()
    file.write()
    file.restore()
    file.restore()
  }
  t.same(
    readdirSync(dir).map(name => [name, readFileSync(join(dir, name), 'utf8')]),
    [['taken', '1\n']],
  )
  t.end()
})

t.test('a pid file', t => {
  const dir = t.testdir({ folder: {}, old: 'before\n' })
  const at = (name: string) => join(dir, name)
  symlinkSync('/dev/null', at('to-device'))
  symlinkSync('old', at('to-file'))
  for (const name of ['new', 'old', 'to-file']) {
    const file = new PidFile(at(name), silentLogger())
    file.write()
    t.equal(readFileSync(at(name), 'utf8'), `${process.pid}\n`, name)
  }
  t.ok(lstatSync(at('to-file')).isSymbolicLink(), 'a link to a regular file stays one')
  for (const path of ['/dev/null', at('to-device'), at('folder')]) {
    t.throws(
      () => new PidFile(path, silentLogger()).write(),
      { message: /is not a regular file and was not changed; choose another --pid-file/ },
      path,
    )
    new PidFile(path, silentLogger()).remove()
  }
  t.ok(lstatSync('/dev/null').isCharacterDevice())
  new PidFile(at('new'), silentLogger()).remove()
  t.same(readdirSync(dir), ['folder', 'old', 'to-device', 'to-file'])
  t.end()
})
