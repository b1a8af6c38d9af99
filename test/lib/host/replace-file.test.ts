// Files are replaced as a whole: they keep their mode and links, secrets are readable only for their owner, and a failure changes nothing.
import { chmodSync, existsSync, lstatSync, readdirSync, readFileSync, statSync, symlinkSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { replaceFile } from '../../../src/lib/host/replace-file.ts'

const modeOf = (path: string) => statSync(path).mode & 0o777

t.test('an existing file keeps its mode, unless it becomes a secret', t => {
  const dir = t.testdir({ shared: 'old' })
  const path = join(dir, 'shared')
  chmodSync(path, 0o640)
  replaceFile(path, 'new', 0o600)
  t.same(readFileSync(path, 'utf8'), 'new', 'the content is replaced')
  t.same(modeOf(path), 0o640, 'the file keeps its mode')
  replaceFile(path, 'secret', 0o600, { isSecret: true, durable: false })
  t.same(readFileSync(path, 'utf8'), 'secret', 'the secret replaces the content')
  t.same(modeOf(path), 0o600, 'a secret gets the requested mode')
  t.same(readdirSync(dir), ['shared'])
  t.end()
})

t.test('a link to a file remains a link', t => {
  const dir = t.testdir({ file: 'old' })
  symlinkSync('file', join(dir, 'link'))
  replaceFile(join(dir, 'link'), 'new', 0o600)
  t.ok(lstatSync(join(dir, 'link')).isSymbolicLink())
  t.equal(readFileSync(join(dir, 'file'), 'utf8'), 'new')
  t.end()
})

t.test('an error names the file', { skip: !existsSync('/dev/full') && 'no /dev/full here' }, t => {
  t.throws(() => replaceFile('/dev/full', 'new', 0o600), { code: 'ENOSPC', message: /'\/dev\/full'$/ })
  t.end()
})

t.test('if writing fails, the former file remains', t => {
  // A directory in place of the temporary file.
  const dir = t.testdir({ file: 'old', [`file.${process.pid}.new`]: { inner: '' } })
  t.throws(() => replaceFile(join(dir, 'file'), 'new', 0o600))
  t.equal(readFileSync(join(dir, 'file'), 'utf8'), 'old')
  t.end()
})
