// A text field gets the text that a YAML file has, in every reader. Other values keep their types.
import { writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import t from 'tap'
import { loadConfig } from '../../src/agent/config/load.ts'
import { startDefaultAgent } from '../support/scenes/default-agent.ts'
import { temporaryDirectory } from '../support/temporary-directory.ts'

const server = await startDefaultAgent(t, 'server')
const read = async (kind: string, name: string) => JSON.parse(await server.run(`config read --kind ${kind} --name ${name}`))

function fileOf(text: string): string {
  const path = join(temporaryDirectory('yaml'), 'file.yaml')
  writeFileSync(path, text)
  return path
}

const typed = ['00420', '1.10', 'true', 'False', '1e3', '0x1F', '0o17', '.inf', '+1', '12345678901234567890']
const intentions = `Kind: service-intentions
Name: 007
Sources:
  - Name: web
    Permissions:
      - Action: deny
        HTTP:
          Header:
${typed.map(text => `            - { Name: x-value, Exact: ${text} }`).join('\n')}
      - { Action: allow, HTTP: { PathPrefix: / } }
`
const defaults = `kind: service-defaults
name: 007
protocol: http
max_inbound_connections: &limit 010
external_sni: ~
meta: { limit: *limit, 1.10: true }
`

t.test('a file with several config entries stores each text as it was typed', async t => {
  await server.run(`config write ${fileOf(`---\n${defaults}---\n${intentions}---\n# No more entries.\n`)}`)
  const headers = (await read('service-intentions', '007')).Sources[0].Permissions[0].HTTP.Header
  t.strictSame(
    headers.map((each: { Exact: string }) => each.Exact),
    typed,
    'every header value keeps its spelling',
  )
  const stored = await read('service-defaults', '007')
  t.strictSame(stored.Meta, { limit: '010', '1.10': 'true' }, 'keys and values of Meta keep theirs')
  t.equal(stored.MaxInboundConnections, 10, 'the same anchor is a number in a numeric field')
  t.equal(stored.ExternalSNI, undefined, 'null leaves a field unset')
})

t.test('the untyped values of Config keep their types', async t => {
  await server.run('config write -', 'Kind: proxy-defaults\nName: global\nConfig: { local_connect_timeout_ms: 1000, own: true }\n')
  t.strictSame((await read('proxy-defaults', 'global')).Config, { local_connect_timeout_ms: 1000, own: true })
})

t.test('audit mode needs quotes', async t => {
  const entry = (value: string) =>
    `Kind: service-intentions\nName: db\nMeta: { isthmus-audit: ${value} }\nSources: [{ Name: web, Action: deny }]\n`
  await t.rejects(server.run('config write -', entry('true')), /isthmus-audit: true has no quotes.*write "true"; otherwise remove it/)
  await server.run('config write -', entry('"true"'))
  t.strictSame((await read('service-intentions', 'db')).Meta, { 'isthmus-audit': 'true' }, 'the advised form is stored')
})

t.test('a value that YAML would drop is refused', async t => {
  await t.rejects(
    server.run('config write -', 'Kind: service-defaults\nName: api\nMeta:\n  owner: !ops\n'),
    /Unresolved tag: !ops at line 4/,
  )
})

t.test('a wildcard without quotes and a list of entries get a remedy', async t => {
  await t.rejects(server.run('config write -', 'Kind: service-intentions\nName: *\n'), /put quotes around a value that begins with \*/)
  await t.rejects(server.run('config write -', '- Kind: mesh\n'), /not a list; in YAML, put --- between documents/)
})

t.test('config delete reads the name as typed, and refuses several documents', async t => {
  await t.rejects(server.run(`config delete --filename ${fileOf(`${defaults}---\n${intentions}`)}`), /several YAML documents/)
  t.match(await server.run(`config delete --filename ${fileOf(intentions)}`), 'service-intentions/007')
})

t.test('a service file', async t => {
  await server.run(`services register ${fileOf('service: { name: app, port: 80, tags: [1.10], meta: { build: 00420 } }')}`)
  const { body } = await server.api('GET', '/v1/agent/service/app')
  t.hasStrict(JSON.parse(body.toString()), { Port: 80, Tags: ['1.10'], Meta: { build: '00420' } })
})

t.test('an intention file and a partition file', async t => {
  await server.run(`intention create --file ${fileOf('SourceName: 01\nDestinationName: 02\nAction: allow\n')}`)
  t.equal((await read('service-intentions', '02')).Sources[0].Name, '01', 'the names of the intention')
  t.match(await server.run(`partition write ${fileOf('Name: team\nDescription: 1.10\n')}`), /Description:\s+1\.10/, 'the description')
})

t.test('the entries and headers of intention test', async t => {
  const cases = `entries:
  - { Kind: service-defaults, Name: api, Protocol: http }
  - Kind: service-intentions
    Name: api
    Sources: [{ Name: web, Permissions: [{ Action: allow, HTTP: { Header: [{ Name: x-version, Exact: 1.10 }] } }] }]
default: deny
cases:
  - { source: web, destination: api, headers: { x-version: 1.10 }, expect: allow }
  - { source: web, destination: api, headers: { x-version: 1.1 }, expect: deny }
`
  await t.resolves(server.run(`intention test ${fileOf(cases)}`), '1.10 matches, and 1.1 does not')
})

t.test("another program's file in a configuration directory may have tags", async t => {
  const directory = dirname(fileOf('services: { web: { ports: !reset [] } }\n'))
  const { warnings } = loadConfig({ files: [directory], flags: { data_dir: 'none' } })
  t.match(warnings.join(), "file.yaml is not read: it has no key of an agent's configuration")
})

t.test("an agent's configuration, its bootstrap entries and its environment", async t => {
  const file = fileOf(`data_dir: none
node_meta: { rack: 007 }
ports: { dns: 53 }
config_entries:
  bootstrap: [{ kind: service-defaults, name: api, meta: { version: 1.10 } }]
`)
  const config = loadConfig({ files: [file], env: { ISTHMUS_AGENT_NODE_NAME: '0042', ISTHMUS_AGENT_PORTS_HTTP: '8700' } })
  t.strictSame(config.nodeMeta, { rack: '007' }, 'a text setting')
  t.equal(config.listeners.dns?.port, 53, 'a numeric setting')
  t.strictSame(config.configEntries.bootstrap[0]!['meta'], { version: '1.10' }, 'a bootstrap entry')
  t.equal(config.nodeName, '0042', 'a text variable')
  t.hasStrict(config.listeners.http, { port: 8700 }, 'a numeric variable')
})
