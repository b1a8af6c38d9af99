// What scripts that were written for `consul` pass to commands: taken, or refused with the reason.
import { Command } from 'commander'
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { loadConfig } from '../../src/agent/config/load.ts'
import { settingsOf, withSettingFlags } from '../../src/cli/commands/cluster/agent/flags.ts'
import { normaliseArguments } from '../../src/cli/arguments.ts'
import { agentWithHttp } from '../support/scenes/agent-parts.ts'
import { against } from './harness.ts'

const agent = await agentWithHttp()
t.teardown(() => agent.close())
const run = against(agent.url)

t.test('the default namespace and partition are taken, other namespaces are refused', async t => {
  t.same(await run(['kv', 'put', '-namespace=default', '-partition', 'default', 'a', 'x']), {
    code: 0,
    stdout: 'Success! Data written to: a\n',
    stderr: '',
  })
  t.match(await run(['kv', 'get', '-namespace=team', 'a']), { code: 1, stdout: '', stderr: 'namespaces are not supported' })
  t.match(await run(['members', '-segment=a']), { code: 1, stderr: 'network segments are not supported' })
})

t.test('a command that only consul has is refused with what to do instead', async t => {
  t.match(await run(['rtt', 'a']), { code: 127, stdout: '', stderr: /isthmus has no command rtt: agents do not gossip/ })
  t.match(await run(['connect', 'proxy', '-sidecar-for', 'web']), { code: 1, stderr: 'connect proxy: run isthmus sidecar' })
})

t.test('intentions are created from files, all or none', async t => {
  const good = JSON.stringify({ SourceName: 'web', DestinationName: 'api', Action: 'deny' })
  t.same(await run(['intention', 'create', '-file', '-'], good), { code: 0, stdout: 'Created: web => api (deny)\n', stderr: '' })
  t.match(await run(['intention', 'create', '-file', '-'], '{"SourceName":"web@east","DestinationName":"api"}'), {
    code: 1,
    stdout: '',
    stderr: 'isthmus share api --with web@east',
  })
  t.same((await run(['intention', 'match', 'api'])).stdout, 'web => api (deny)\n')
  const files = t.testdir({ 'web.json': good.replace('deny', 'allow') })
  t.same(await run(['intention', 'create', '-file', '-'], '{"SourceName":1,"DestinationName":"api"}'), {
    code: 1,
    stdout: '',
    stderr: 'Error: an intention needs SourceName and DestinationName, both as text\n',
  })
  t.same((await run(['intention', 'create', '-replace', '-file', join(files, 'web.json')])).code, 0)
  t.same((await run(['intention', 'match', 'api'])).stdout, 'web => api (allow)\n')
})

t.test("a snapshot's file is named after the agent", async t => {
  const directory = t.testdir()
  t.equal((await run(['snapshot', 'save', '-append-filename=version,dc', join(directory, 'backup.snap')])).code, 0)
  t.ok(existsSync(join(directory, 'backup-1.16.4-dc1.snap')))
  t.match(await run(['snapshot', 'save', '-append-filename=host', join(directory, 'x')]), { code: 1, stderr: 'takes version and dc' })
})

t.test('keygen makes a key that the configuration takes', async t => {
  const { code, stdout } = await run(['keygen'])
  t.equal(code, 0)
  t.equal(Buffer.from(stdout, 'base64').length, 32)
  t.not((await run(['keygen'])).stdout, stdout)
  const encrypt = stdout.trim()
  t.equal(loadConfig({ dev: true, env: {}, flags: { encrypt } }).nodePort?.encryptKey?.toString('base64'), encrypt)
})

function settingsOfFlags(given: string[]): Record<string, unknown> {
  const command = new Command('agent').exitOverride()
  withSettingFlags(command)
  command.parse(normaliseArguments(given, command), { from: 'user' })
  return settingsOf(command.opts())
}

t.test('flags say whether an agent is a server, and what it joins', t => {
  const token = 'a'.repeat(200)
  t.same(settingsOfFlags(['-server', '-bootstrap-expect=1']), { server: true, bootstrap_expect: 1 })
  t.same(settingsOfFlags(['-server=false', '-retry-join=10.0.0.1']), { server: false, retry_join: ['10.0.0.1'] })
  t.same(settingsOfFlags(['-join=10.0.0.1', '-join', 'server.internal:8301']), { start_join: ['10.0.0.1', 'server.internal:8301'] })
  t.same(settingsOfFlags(['--join', token]), { join_token: token })
  t.same(settingsOfFlags(['--join', '@token', '-retry-join', '10.0.0.1']), { join_token: '@token', retry_join: ['10.0.0.1'] })
  t.end()
})

t.test("flags of consul's agent set their keys", t => {
  const given = [
    '-retry-join=10.0.0.1',
    '-retry-join',
    '10.0.0.2',
    '-log-json',
    '-serf-lan-port=8301',
    '-https-port=8501',
    '-ui-dir=/ui',
    '-retry-max=3',
  ]
  const settings = settingsOfFlags(given)
  t.same(settings, {
    retry_join: ['10.0.0.1', '10.0.0.2'],
    log_json: true,
    ports: { serf_lan: 8301, https: 8501 },
    ui_config: { dir: '/ui' },
    retry_max: 3,
  })
  const { warnings } = loadConfig({ dev: true, env: {}, flags: settings })
  t.ok(warnings.includes('the flags: ports.serf_lan has no meaning here: agents do not gossip'), 'and what has no meaning here is said')
  t.end()
})
