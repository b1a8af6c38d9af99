// ACLs are turned on as docs/acl.md says, while a sidecar without a token is running already.
import t from 'tap'
import { isthmus } from '../../cli/harness.ts'
import { ClusterProcess, until } from '../../support/processes.ts'

const root = '11111111-2222-3333-4444-555555555555'

t.test('the report names a proxy that connected before it began, and commands warn once it is refused', async t => {
  const cluster = await ClusterProcess.startInsecure('dc1', { acl: { default_policy: 'deny' } })
  t.teardown(() => cluster.stop())
  await cluster.api('PUT', '/v1/agent/service/register', { Name: 'api', Port: 9, Connect: { SidecarService: {} } })
  await cluster.proxy('api', 'sidecar', '--for', 'api')
  const env = { ISTHMUS_HTTP_ADDR: `127.0.0.1:${cluster.ports.http}`, ISTHMUS_HTTP_TOKEN: root }

  await cluster.api('PUT', '/v1/acl/mode', { Mode: 'report' })
  await cluster.api('PUT', '/v1/acl/bootstrap', { BootstrapSecret: root })
  const { stdout } = await isthmus(['acl', 'report', '--since', '24h'], { env })
  t.match(stdout, /service:write on "api" +GET \/v1\/internal\/isthmus\/snapshot[^]*--service-identity/)

  t.match(await isthmus(['acl', 'mode', 'enforce'], { env }), { code: 0, stderr: /^Warning: these ran without .*api-sidecar-proxy/ })
  const warning = /^Warning: The sidecar of api on .* its token is refused.* It may follow the last rules that it received/m
  await until('the warning', async () => warning.test((await isthmus(['intention', 'match', 'api'], { env })).stderr))
  const dir = t.testdir({
    'cases.json': JSON.stringify({ cases: [{ source: 'web', destination: 'api', expect: 'deny' }] }),
    'all.json': JSON.stringify({ Kind: 'service-intentions', Name: '*', Sources: [{ Name: '*', Action: 'deny' }] }),
  })
  for (const command of [
    'why web api',
    'why web api --format json',
    'intention check web api',
    `intention test ${dir}/cases.json`,
    'config delete --kind service-intentions --name api',
  ]) {
    t.match((await isthmus(command.split(' '), { env })).stderr, warning, command)
  }
  for (const command of ['intention create --deny web api', 'intention delete web api', `config write ${dir}/all.json`])
    t.match((await isthmus(command.split(' '), { env })).stderr, /^Not confirmed: the sidecar of api on .* its token is refused/m, command)

  const rules = 'service "api" { policy = "read" intentions = "read" }'
  await isthmus(['acl', 'policy', 'create', '--name', 'audit', '--rules', rules], { env })
  const created = await isthmus(['acl', 'token', 'create', '--policy-name', 'audit', '--format', 'json'], { env })
  const narrow = { ...env, ISTHMUS_HTTP_TOKEN: (JSON.parse(created.stdout) as { SecretID: string }).SecretID }
  t.match((await isthmus(['intention', 'match', 'api'], { env: narrow })).stderr, /^Note: this token does not see all sidecars of api/m)
})
