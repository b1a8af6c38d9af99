// The file of `isthmus apply`: how people save it, and their mistakes.
import { readFileSync } from 'node:fs'
import t from 'tap'
import { parseAppUrl } from '../../src/mesh/catalog/app-url.ts'
import { readSmallFile } from '../../src/lib/host/user-input.ts'
import { parseAllDocuments } from 'yaml'
import { parseAccessFile } from '../../src/cli/commands/apply/access-file.ts'
import { readAccessFile } from '../../src/cli/commands/apply/apply.ts'

const text = /```yaml\n# access.yaml\n(.*?)```/s.exec(readFileSync('docs/apply.md', 'utf8'))![1]!
const parse = (source: string) => parseAccessFile(source, 'f')

void t.test('the way of saving makes no difference', async t => {
  t.match(parse(text), {
    apps: [{ name: 'api', shares: [{ caller: 'host@acme', flags: '--path /v1 --for 30d' }, { caller: 'host@globex' }] }],
    ports: [{ Service: 'db', Peer: 'acme', Listen: '127.0.0.1:5432' }],
  })
  const variants = {
    crlf: text.replaceAll('\n', '\r\n'),
    bom: `\uFEFF${text}`,
    utf16: Buffer.from(`\uFEFF${text}`, 'utf16le'),
    quoted: text.replace('5432', '"5432"'),
    list: text.replace('/v1', '[/v1]'),
  }
  const directory = t.testdir(variants)
  for (const name of Object.keys(variants)) t.same(await readAccessFile(`${directory}/${name}`), parse(text), name)
})

void t.test('a mistake is named with its line', async t => {
  const mistakes: [string | RegExp, string, RegExp][] = [
    ['path:', 'paths:', /^f:6: unknown key "paths"; use the keys with, path/],
    ['imports:', 'import:', /^f:8: unknown key "import"/],
    [' /v1', '', /^f:6: path: write/],
    ['/v1', '[]', /^f:6: path: write at least one/],
    ['/v1', 'v1', /^f:5: .*must begin with \//],
    ['/v1', '/v1, /v2', /^f:6: path: write several values as a list/],
    ['/v1', '/v1\n          /v2', /^f:6: path: write several/],
    ['[acme, globex]', 'acme globex', /^f:5: with: write several/],
    ['/v1', '~', /^f:6: path: write a value/],
    ['[acme, globex]', 'null', /^f:5: with: write a value/],
    ['name: api', 'name: NULL', /^f:2: name: write a value/],
    ['30d', '30 days', /^f:7: for: .*no space, such as 12h or 30d\.$/],
    ['    shares:', '    app-ca: /dev/zero\n    shares:', /^f:4: app-ca: .*regular file/],
    ['[acme, globex]', '&all [acme, *all]', /^f:5: with its aliases expanded/],
    ['30d', '30', /^f:7: for: .*with a unit/],
    ['for: 30d', 'path: /', /^f:7: .*unique/],
    ['globex', 'host@acme', /^f:2: .*listed twice/],
    ['http://', 'tcp://', /^f:2: .*need an HTTP app/],
    ['//localhost', '//bob:secret@localhost', /^f:3: (?!.*secret)/],
    ['5432', '70000', /^f:9: .*1 to 65535/],
    ['db@acme', 'db', /^f:9: service: write SERVICE@PEER/],
    ['[acme, globex]', '*@acme', /^f:5: .*quotes/],
    [/.*/s, '# nothing', /is empty.*apps: \[\]/],
    [/.*/s, 'apps:', /^f:1: apps: write a list/],
  ]
  for (const [from, to, message] of mistakes) t.throws(() => parse(text.replace(from, to)), message, to)
})

void t.test('one anchor serves 1,000 customers, and the expansion is limited', async t => {
  const shares = Array.from({ length: 1000 }, (_, at) => `{ <<: *terms, with: c${at} }`)
  const [app] = parse(`apps: [{ name: api, app: 80, shares: [&terms { with: first, path: /v1 }, ${shares.join()}] }]`).apps
  t.match(app!.shares[1000], { caller: 'host@c999', flags: '--path /v1' })
  const levels = Array.from({ length: 11 }, (_, at) => `a${at + 1}: &a${at + 1} [${`*a${at},`.repeat(9)}]`)
  t.throws(() => parse(['a0: &a0 [x]', ...levels].join('\n')), /^f:7: .*exceeds 4 MiB/)
  t.throws(() => parse(`a: [&a x, ${'*a,'.repeat(5001)}]`), /at most 5000 aliases/)
})

void t.test('an invitation and a CA are read with a size limit', async t => {
  t.throws(() => readSmallFile('/dev/zero'), /longer than the maximum of 1024 KiB/)
})

void t.test("the customer's two set-ups list the same", async t => {
  const [, configMap] = parseAllDocuments(readFileSync('examples/customer/kubernetes.yaml', 'utf8'))
  t.same(parse(configMap!.toJS().data['access.yaml']), await readAccessFile('examples/customer/access.yaml'))
})

void t.test('a bare port of LDAP, MQTT or SMB is refused by a command, and only warns in a file', async t => {
  const appAt = (address: string) => parseAccessFile(`apps: [{ name: dir, app: "${address}", shares: [] }]`, 'a.yaml').apps[0]
  for (const address of ['dc:389', 'broker:1883', 'files:445']) {
    t.throws(() => parseAppUrl(address), new RegExp(`write tcp://${address}`), `${address} needs a scheme`)
    t.match(appAt(address), { address: { URL: `http://${address}` }, warning: `write tcp://${address}` }, 'a file works as before')
  }
  t.throws(() => appAt('db:5432'), /needs a scheme/, "a database's port is refused in a file too")
})
