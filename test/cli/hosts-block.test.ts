// The block of `up --dns` in /etc/hosts, and the list of names from which a root process writes it.
import { execFileSync } from 'node:child_process'
import { chmodSync, mkdirSync, readFileSync, rmSync, statSync, symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { withBlock, writeHosts } from '../../src/cli/commands/up/names/hosts-block.ts'
import { readNamesList } from '../../src/cli/commands/up/names/keeper.ts'
import { decodeCapturePort, decodeHostNames, hostNameLimits } from '../../src/wire/dns/host-names.ts'
import { parseHosts } from '../../src/wire/dns/hosts-file.ts'
import { needsProgram } from '../support/needs.ts'
import * as fc from '../support/fast-check.ts'
import { temporaryDirectory } from '../support/temporary-directory.ts'

const owner = '/var/lib/ïsthmus'
const names = new Map([['db.acme.example', '240.0.0.1']])
const own = '127.0.0.1\tlocalhost\r\n# caf\xe9\n10.0.0.7 wiki.acme.example # db.acme.example\n'

t.test('the block changes no other line', async t => {
  const written = withBlock(own, { owner, names })
  t.match(parseHosts(written), { owner, names }, 'it is read back')
  const appended = `${written}10.0.0.8 printer\n`
  t.equal(withBlock(appended, { owner, names }), appended, 'a repeated write changes nothing')
  t.equal(withBlock(written, undefined), own, 'its removal restores every byte')
  const edited = written.replace(/^# END.*\n/m, '10.0.0.8 printer\n')
  t.equal(withBlock(edited, undefined), `${own}10.0.0.8 printer\n`, 'a line inside the block stays, also if its end is lost')
  t.match(
    withBlock('127.0.0.1 localhost', { owner, names }),
    /^127.0.0.1 localhost\n# BEGIN/,
    'a last line without a line break stays whole',
  )
  const overriding = withBlock(own, { owner, names: new Map([['wiki.acme.example', '240.0.0.2']]) })
  t.notMatch(overriding, '240.0.0.2', 'a name of another line is not given a second address')
})

t.test("another tool's white space changes nothing", async t => {
  for (const [tool, gap] of Object.entries({ 'cloud-init': '', Puppet: '\t' })) {
    const rewritten = own + withBlock('', { owner, names }).replaceAll(/^(\S+) (\S+) # isthmus$/gm, `$1\t$2${gap}# isthmus`)
    t.match(parseHosts(rewritten), { owner, names }, `the names are read after ${tool}`)
    t.equal(withBlock(rewritten, { owner, names }), rewritten, 'its form is left alone')
    t.notMatch(withBlock(rewritten, { owner, names: new Map([['db.acme.example', '240.0.0.2']]) }), '240.0.0.1', 'an address is replaced')
    t.equal(withBlock(rewritten, undefined), own, 'and the lines are removed')
  }
})

t.test('the lines are recognized after a tool has removed all comments', async t => {
  const alias = '240.0.0.1 db\n'
  const stripped = withBlock(alias, { owner, names }).replaceAll(/ *#.*/g, '').replaceAll(/^\n/gm, '')
  t.equal(withBlock(stripped, { owner, names }), withBlock(alias, { owner, names }), 'they are repaired')
  t.equal(withBlock(stripped, undefined), alias, "and removed, except for the operator's alias of a virtual address")
})

t.test("an operator's line with the same comment stays", async t => {
  const commented = `${own}10.0.0.9 gateway.example # isthmus\n`
  t.equal(withBlock(withBlock(commented, { owner, names }), undefined), commented)
})

t.test('a write keeps the extended attributes', { skip: needsProgram('python3') }, async t => {
  const path = join(temporaryDirectory('hosts'), 'hosts')
  writeFileSync(path, 'old\n')
  const python = (code: string) => String(execFileSync('python3', ['-c', `import os, sys; ${code}`, path]))
  python("os.setxattr(sys.argv[1], 'user.label', b'net_conf')")
  writeHosts('old\n', 'new\n', path)
  t.equal(readFileSync(path, 'utf8'), 'new\n', 'the file is replaced')
  t.match(python("print(os.getxattr(sys.argv[1], 'user.label'))"), 'net_conf', 'with its label')
})

t.test('the root process accepts a limited number of names, and no privileged port', async t => {
  const many = Array.from({ length: hostNameLimits.names + 10 }, (_, i) => `240.0.0.1 name${i}.example\n`)
  t.equal(decodeHostNames(many.join('')).size, hostNameLimits.names, 'the rest is omitted')
  t.equal(decodeCapturePort('port 40001\n240.0.0.1 a\n'), 40_001, 'a port is read')
  for (const port of ['22', '0022', '70000', '1024; flush']) t.equal(decodeCapturePort(`port ${port}\n`), undefined, `not ${port}`)
})

t.test('a write keeps the mode, and yields to another writer', async t => {
  const path = join(temporaryDirectory('hosts'), 'hosts')
  writeFileSync(path, 'edited\n')
  chmodSync(path, 0o664)
  writeHosts('read earlier\n', 'new\n', path)
  t.equal(readFileSync(path, 'utf8'), 'edited\n')
  writeHosts('edited\n', 'new\n', path)
  t.same([readFileSync(path, 'utf8'), statSync(path).mode & 0o777], ['new\n', 0o664])
})

t.test('the list can add nothing but names of virtual addresses', async t => {
  const refused = [
    '10.0.0.1 bank.example',
    '240.0.0.999 a.example',
    '240.0.0.1 a.example b.example',
    '240.0.0.1 a.example\tb.example',
    '240.0.0.1 a.example\r',
    '240.0.0.1 localhost',
    '240.0.0.1 web.acme.localhost',
    '240.0.0.1 10.0.0.1',
    `240.0.0.1 ${'a'.repeat(64)}.example`,
  ]
  t.same(decodeHostNames([...refused, '240.0.0.1 db.acme.example'].join('\n')), names)
  const piece = fc.oneof(
    fc.constantFrom('240.0.0.1 ', '10.0.0.1 ', 'a', '.', ' ', '\t', '\n', '\r', '#', '\0'),
    fc.string({ unit: 'binary' }),
  )
  const isHarmless = (pieces: string[]) => {
    const text = withBlock(own, { owner, names: decodeHostNames(pieces.join('')) })
    const added = text.slice(own.length).split('\n').slice(1, -2)
    return withBlock(text, undefined) === own && added.every(line => /^(?:::ffff:)?2[45]\d[\d.]+ [\w.-]+ # isthmus$/.test(line))
  }
  await t.resolves(fc.assert(fc.property(fc.array(piece, { maxLength: 12 }), isHarmless), { numRuns: 3000 }), 'whatever it contains')
})

t.test('the list is read only from a regular file of limited size', async t => {
  const directory = temporaryDirectory('host')
  const path = join(directory, 'sidecars', 'host-names')
  mkdirSync(join(directory, 'sidecars'))
  writeFileSync(join(directory, 'secret'), '240.0.0.1 secret\n')
  const cases = {
    'a link': () => symlinkSync('../secret', path),
    'a pipe': () => execFileSync('mkfifo', [path]),
    'a large file': () => writeFileSync(path, Buffer.alloc(9 * 1024 * 1024)),
  }
  for (const [name, create] of Object.entries(cases)) {
    create()
    t.throws(() => readNamesList(directory), /ELOOP|not a list of names/, name)
    rmSync(path)
  }
})
