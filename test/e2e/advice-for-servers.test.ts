// Runs the printed advice about hosts, tokens, backups and the CA. advice.test.ts has the advice that changes who may call.
import t from 'tap'
import { commit, putRecord } from '../../src/agent/catalog/commit.ts'
import { keys } from '../../src/agent/catalog/keys.ts'
import { ProxyDefaults } from '../../src/mesh/config/config-entry.ts'
import { checked, file, follow, shell, startCluster } from '../support/advice-scene.ts'
import { agentWithHttp } from '../support/agent-parts.ts'
import { onlyDeep } from '../support/deep.ts'
import { dayMs, issue } from '../support/partner-pki.ts'
import { ClusterProcess, until } from '../support/processes.ts'

t.setTimeout(300_000)
const [root, encrypt] = ['11111111-2222-4333-8444-555555555555', Buffer.alloc(32, 7).toString('base64')]
const north = await startCluster(
  t,
  'north',
  { encrypt, acl: { enabled: true, default_policy: 'deny', tokens: { initial_management: root } } },
  root,
)

async function joinHost(name: string): Promise<ClusterProcess> {
  const acl = { enabled: true, tokens: { default: root, agent: root } }
  const host = await ClusterProcess.start('north', {
    node_name: name,
    server: false,
    encrypt,
    acl,
    retry_join: [`127.0.0.1:${north.server}`],
  })
  t.teardown(() => host.stop())
  const SidecarService = { Check: { TTL: '1h', Status: 'passing' } }
  await host.api('PUT', '/v1/agent/service/register', { Name: 'db', Port: 9, Connect: { SidecarService } })
  await until('the server has it', async () => 'db-sidecar-proxy' in (await north.api('GET', 'catalog/services')))
  return host
}

async function loseHost(name: string): Promise<void> {
  await (await joinHost(name)).agent.stop('SIGKILL')
  await until('the node has failed', async () => (await north.run('members')).includes('failed'))
}

const afterLoss: Record<string, [command: string, line: RegExp, isReport?: true]> = {
  'agent-lost': ['members', /agent on host/],
  'a node that has left': ['force-leave host', /when the node left/],
  'a node that cannot confirm': ['intention create --deny web db', /Not confirmed/, true],
}
for (const [name, [command, line, isReport]] of Object.entries(afterLoss))
  await t.test(name, { skip: name !== 'agent-lost' && onlyDeep }, async t => {
    await loseHost('host')
    const report = await north.run(command)
    await follow(isReport ? report : await checked(north, line, true), line, {}, root)
    t.ok(await checked(north, / on host/, false), 'no problem of that host is left')
  })

await t.test('ACLs that are not enforced', async t => {
  await north.run('acl mode report')
  const { AccessorID } = await north.api('PUT', 'acl/token', {})
  await follow(await north.run(`acl token delete --accessor-id ${AccessorID}`), /ACLs are not enforced/, {}, root)
  t.match(await north.api('GET', 'acl/mode'), { Mode: 'enforce' })
})

await t.test('entry-dormant', async t => {
  const agent = await agentWithHttp()
  const { store, parts, url } = agent
  t.teardown(() => agent.close())
  const entry = ProxyDefaults.parse({ kind: 'proxy-defaults', name: 'global', mode: 'transparent' })
  await commit(store, parts.tables, () => ({ result: true, ops: [putRecord(keys.configEntry('proxy-defaults', 'global'), entry)] }))
  const at = { run: async (line: string) => (await shell(`isthmus ${line} --http-addr ${url}`)).text }
  await follow(await checked(at, /have no effect/, true), /have no effect/)
  t.ok(await checked(at, /have no effect/, false))
})

await t.test('a supplied CA that expires, and certificate-staged', { skip: onlyDeep }, async t => {
  const names = [`spiffe://${(await north.api('GET', 'connect/ca/roots')).TrustDomain}`]
  const configOf = (days: number) => {
    const { key, cert } = issue(`ca-${days}`, {
      isCa: true,
      pathLength: 0,
      names,
      notBeforeMs: Date.now() - 100 * dayMs,
      notAfterMs: Date.now() + days * dayMs,
    })
    return { Provider: 'consul', Config: { PrivateKey: key, RootCert: cert } }
  }
  await north.api('PUT', 'connect/ca/configuration', { ...configOf(10), ForceWithoutCrossSigning: true })
  await loseHost('late')
  await follow(await checked(north, /of the CA expires/, true), /of the CA expires/, { FILE: file(JSON.stringify(configOf(900))) }, root)
  await follow(await checked(north, /of the CA waits/, true), /of the CA waits/, {}, root)
  t.ok(await checked(north, /of the CA (?:expires|waits)/, false))
})
