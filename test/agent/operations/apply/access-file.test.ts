// The file of `isthmus apply`: how people save it, and their mistakes.
import { execFileSync } from 'node:child_process'
import { readFileSync, symlinkSync } from 'node:fs'
import t from 'tap'
import { parseAppUrl } from '../../../../src/mesh/catalog/app-url.ts'
import { readSmallFile } from '../../../../src/lib/host/user-input.ts'
import { parseAllDocuments } from 'yaml'
import { parseAccessFile } from '../../../../src/agent/operations/apply/access-file.ts'
import { readListing } from '../../../../src/agent/operations/apply/read-files.ts'
import { cliPath } from '../../../support/processes.ts'

const text = /```yaml\n# access.yaml\n(.*?)```/s.exec(readFileSync('docs/apply.md', 'utf8'))![1]!
const parse = (source: string) => parseAccessFile(source, 'f')
const read = async (path: string) => ({ ...(await readListing(path)).files[0], path: 'f' })

void t.test('the way of saving makes no difference', async t => {
  t.match(await parse(text), {
    apps: [{ name: 'api', shares: [{ caller: 'host@acme', flags: '--path /v1 --for 30d' }, { caller: 'host@globex' }] }],
    imports: [{ target: 'db@acme', terms: { listen: '127.0.0.1:5432' }, line: 9 }],
  })
  const variants = {
    crlf: text.replaceAll('\n', '\r\n'),
    bom: `\uFEFF${text}`,
    utf16: Buffer.from(`\uFEFF${text}`, 'utf16le'),
    doubledCr: text.replaceAll('\n', '\r\r\n'),
    quoted: text.replace('5432', '"5432"'),
    list: text.replace('/v1', '[/v1]'),
  }
  const directory = t.testdir(variants)
  for (const name of Object.keys(variants)) t.same(await read(`${directory}/${name}`), await parse(text), name)
})

void t.test('a share with only an exception keeps the terms of the wildcard', async t => {
  const shares = "[{ with: acme, except: /v1/secret/ }, { with: '*@acme', path: /v1, except: /v1/x, method: GET, rate: 5/s, for: 1d }]"
  const [own, wildcard] = (await parse(`apps: [{ name: api, shares: ${shares} }]`)).apps[0]!.shares
  t.same([own!.terms, own!.ttl], [{ ...wildcard!.terms, except: ['/v1/x', '/v1/secret'] }, wildcard!.ttl])
})

void t.test('an import lists the paths of form posts', async t => {
  const source = 'imports: [{ service: wiki@acme, allow-form-post: [/saml/acs] }]'
  t.match(await parse(source), { imports: [{ flags: '--allow-form-post /saml/acs', terms: { origins: ['form-post:/saml/acs'] } }] })
  await t.rejects(async () => parse(source.replace('/saml', 'saml')), /^f:1: .*one exact path/)
})

void t.test("an empty host-header in quotes chooses the caller's Host", async t => {
  const { apps } = await parse('apps: [{ name: files, app: 9000, host-header: "", shares: [{ with: acme }] }]')
  t.equal(apps[0]!.settings!.HostHeader, '')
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
    ['    shares:', '    host-header:\n    shares:', /^f:4: host-header: write a value/],
    ['30d', '30 days', /^f:7: for: .*no space, such as 12h or 30d$/],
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
    ['for: 30d', '<<: 30d', /^f:7: << needs the alias of a mapping/],
    ['imports:', '---\nimports:', /^f:8: write one document/],
    ['db@acme', 'db*@acme', /^f:9: .*a port leads to one service/],
    ['listen: 5432', 'all-peers: true', /^f:9: .*all-peers needs/],
    ['listen: 5432', 'host: 192.0.2.1', /^f:9: .*is an IP address/],
    ['app: http://localhost:3000', 'source-address: host', /^f:2: .*needs the key app/],
    ['globex]\n', 'globex] # both\r', /^f:5: this line has a carriage return without a line feed/],
    ['globex]\n', 'globex] # both\u2028', /^f:5: this line has the character \\u2028/],
    ['name: api', 'name:\u00a0api', /^f:2: .*no-break spaces/],
    ['listen: 5432', 'for: \uff13\uff10d', /^f:10: for: .*full-width/],
    ['/v1', '!not /v1', /^f:6: remove the tag !not/],
    ...['30d', '1h30m', '2 weeks', '30', '2027-01-31', '[web, 12H]', 'web,30d'].map((value): [string, string, RegExp] => [
      'listen: 5432',
      `for: ${value}`,
      /^f:10: for: an import does not expire/,
    ]),
    [/.*/s, '# nothing', /is empty.*apps: \[\]/],
    [/.*/s, 'apps:', /^f:1: apps: write a list/],
  ]
  for (const [from, to, message] of mistakes) await t.rejects(parse(text.replace(from, to)), message, to)
})

void t.test('the name of a caller may begin with a digit', async t => {
  const { imports } = await parse('imports: [{ service: db@acme, for: [2fa, 3d-render] }]')
  t.same(imports[0]!.terms.callers, ['2fa', '3d-render'])
})

void t.test('one anchor serves 1,000 customers, and the expansion is limited', async t => {
  const shares = Array.from({ length: 1000 }, (_, at) => `{ <<: *terms, with: c${at} }`)
  const [app] = (await parse(`apps: [{ name: api, app: 80, shares: [&terms { with: first, path: /v1 }, ${shares.join()}] }]`)).apps
  t.match(app!.shares[1000], { caller: 'host@c999', flags: '--path /v1' })
  const levels = Array.from({ length: 11 }, (_, at) => `a${at + 1}: &a${at + 1} [${`*a${at},`.repeat(9)}]`)
  await t.rejects(parse(['a0: &a0 [x]', ...levels].join('\n')), /^f:7: .*exceeds 4 MiB/)
  await t.rejects(parse(`a: [&a x, ${'*a,'.repeat(5001)}]`), /at most 5000 aliases/)
})

void t.test('an invitation and a CA are read with a size limit', async t => {
  t.throws(() => readSmallFile('/dev/zero'), /longer than the maximum of 1024 KiB/)
})

void t.test("the customer's two set-ups list the same", async t => {
  const [, configMap] = parseAllDocuments(readFileSync('examples/customer/kubernetes.yaml', 'utf8'))
  const withoutLines = (file: object) => JSON.stringify(file, (key, value) => (key === 'line' ? undefined : value))
  t.equal(withoutLines(await parse(configMap!.toJS().data['access.yaml'])), withoutLines(await read('examples/customer/access.yaml')))
})

void t.test('a bare port of LDAP, MQTT or SMB is refused by a command, and only warns in a file', async t => {
  const appAt = async (address: string) => (await parse(`apps: [{ name: dir, app: "${address}", shares: [] }]`)).apps[0]
  for (const address of ['dc:389', 'broker:1883', 'files:445']) {
    t.throws(() => parseAppUrl(address), new RegExp(`write tcp://${address}`), `${address} needs a scheme`)
    t.match(await appAt(address), { settings: { URL: `http://${address}` }, warning: `write tcp://${address}` }, 'a file works as before')
  }
  await t.rejects(appAt('db:5432'), /needs a scheme/, "a database's port is refused in a file too")
})

void t.test('every flag of share and import that states a term has a key', async t => {
  const actions = new Set(['replace', 'resume', 'dry-run', 'format', 'no-forward-certs'])
  const flagsOf = (command: string) =>
    Array.from(
      execFileSync(process.execPath, [cliPath, command, '--help'], { encoding: 'utf8' }).matchAll(/^ +--([a-z-]+)/gm),
      each => each[1]!,
    )
  const common = flagsOf('apply')
  const keysOf = (source: string) => parse(source).catch((error: Error) => error.message.split('use the keys ')[1]!.split(', '))
  const keys = {
    share: await Promise.all(['apps: [{ x: 1 }]', 'apps: [{ name: a, shares: [{ x: 1 }] }]'].map(keysOf)),
    import: [await keysOf('imports: [{ x: 1 }]')],
  }
  for (const [command, lists] of Object.entries(keys)) {
    const flags = flagsOf(command).filter(each => !common.includes(each) && !actions.has(each))
    t.ok(flags.length > 3, `${command} has flags`)
    t.same(
      flags.filter(each => !lists.flat().includes(each)),
      [],
      `${command} has no flag without a key`,
    )
  }
})

void t.test('a directory', async t => {
  const valid = 'apps: []'
  const directory = t.testdir({
    mounted: {
      '..data': { 'b.yml': valid },
      'a.yaml': valid,
      'broken.yaml': 'apps: [',
      '.a.yaml.swp': '?',
      '.hidden.yaml': '?',
      'a.yaml~': '?',
    },
    empty: { 'README.md': '' },
  })
  symlinkSync('..data/b.yml', `${directory}/mounted/b.yml`)
  symlinkSync('..data/gone.yml', `${directory}/mounted/dangling.yml`)
  const { files } = await readListing(`${directory}/mounted`)
  t.same(
    files.map(({ path, error }) => `${path.split('/').at(-1)} ${error ? 'is broken' : 'is valid'}`),
    ['a.yaml is valid', 'b.yml is valid', 'broken.yaml is broken', 'dangling.yml is broken'],
    'only visible YAML files are read, also through links',
  )
  t.match((await readListing(`${directory}/empty`)).error, /has no \*\.yaml/, 'an empty one is an error')
  t.match((await readListing(`${directory}/missing`)).error, /cannot be read/, 'a missing one too')
})

void t.test('a large file is parsed over many turns of the event loop', async t => {
  let turns = 0
  const timer = setInterval(() => (turns += 1), 0)
  await t.rejects(parse(']'.repeat(100_000)), /^f:1: /)
  clearInterval(timer)
  t.ok(turns > 5, 'timers run meanwhile')
})
