// Runs the printed advice about hosts, tokens, backups and the CA. advice.test.ts has the advice that changes who may call.
import t from 'tap'
import { commit, putRecord } from '../../../src/agent/state/catalog/commit.ts'
import { keys } from '../../../src/agent/state/catalog/keys.ts'
import { ProxyDefaults } from '../../../src/mesh/config/config-entry.ts'
import { checked, env, file, follow, shell, startCluster } from '../../support/scenes/advice-scene.ts'
import { advised } from '../../support/scenes/advised.ts'
import { agentWithHttp } from '../../support/scenes/agent-parts.ts'
import { onlyDeep } from '../../support/deep.ts'
import { freePorts } from '../../support/free-ports.ts'
import { dayMs, issue } from '../../support/partner-pki.ts'
import { cliPath, ClusterProcess, start, until } from '../../support/processes.ts'
import { startVault, vaultBin } from '../../support/vault.ts'

t.setTimeout(300_000)
const [root, encrypt] = ['11111111-2222-4333-8444-555555555555', Buffer.alloc(32, 7).toString('base64')]
const enforced = { enabled: true, default_policy: 'deny', tokens: { initial_management: root } }
const north = await startCluster(t, 'north', { encrypt, acl: enforced }, root)

const deep = { skip: onlyDeep }
const createGuest = `guest create acme --domain partners.example --caller billing=@${file(issue('billing').cert)}`

async function joinHost(name: string): Promise<ClusterProcess> {
  const acl = { enabled: true, tokens: { default: root, agent: root } }
  const host = await ClusterProcess.startInsecure('north', {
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

await t.test('an evicted token whose service stays registered', deep, async t => {
  const own = await startCluster(t, 'own', { acl: enforced }, root)
  const { AccessorID, SecretID } = await own.api('PUT', 'acl/token', { ServiceIdentities: [{ ServiceName: 'mail' }] })
  await own.register('mail', 9)
  await own.proxy('mail-sidecar-proxy', { agent: { ...own.agent.address, token: SecretID } })
  await own.run(advised(await own.run(`evict ${AccessorID}`), /mail stays registered/))
  t.notMatch(await own.run('catalog services'), 'mail', 'the service and its sidecar are gone')
})

await t.test('a restored token', deep, async t => {
  const [{ AccessorID }, backup] = [await north.api('PUT', 'acl/token', {}), file()]
  await north.run(`snapshot save ${backup}`)
  await north.api('DELETE', `acl/token/${AccessorID}`)
  const command = advised(await north.run(`snapshot restore ${backup}`), /To bring them back/).replace('FILE', backup)
  await follow(await north.run(command), /are valid again/, { ACCESSOR: AccessorID }, root)
  t.notMatch(await north.run('acl token list'), AccessorID)
})

await t.test('a restore without the cluster key, and with another ACL mode', deep, async t => {
  const [backup, key] = [file(), `${file()}.key`]
  await north.run(`snapshot save --without-key ${backup}`)
  await north.run(`operator key export ${key}`)
  const found = await startCluster(t, 'found', { datacenter: 'north', acl: enforced }, root)
  await found.run('acl mode report')
  const report = await found.run(`snapshot restore ${backup}`)
  await checked(found, /left out the CA/, true)
  await follow(report, /ACL mode of the saved cluster/, {}, root)
  t.match(await found.api('GET', 'acl/mode'), { Mode: 'enforce' })
  await follow(report, /is sealed with/, { FILE: key }, root)
  await follow(report, /then repeat/, { FILE: backup }, root)
  t.ok(await checked(found, /left out/, false), 'the restore is complete')
})

await t.test('a partial backup, and an interrupted restore', deep, async t => {
  const agent = await agentWithHttp()
  const { store, url } = agent
  t.teardown(() => agent.close())
  const at = { run: async (line: string) => (await shell(`isthmus ${line} --http-addr ${url}`)).text }
  const fill = { FILE: file() }
  await at.run('kv put k saved')
  await (await fetch(`${url}/v1/snapshot`)).arrayBuffer()
  await follow(await checked(at, /cannot restore the CA/, true), /cannot restore the CA/, fill)
  t.ok(await checked(at, /cannot restore the CA/, false), 'the backup is complete')

  await at.run('kv put k later')
  const txn = store.txn.bind(store)
  store.txn = each => (each.ops.some(op => 'key' in op && op.key === 'kv/k') ? Promise.reject(new Error('failed')) : txn(each))
  await at.run(`snapshot restore ${fill.FILE}`)
  store.txn = txn
  await follow(await checked(at, /has not finished/, true), /has not finished/, fill)
  t.ok(await checked(at, /has not finished/, false), 'the restore is complete')
  t.equal(await at.run('kv get k'), 'saved\n')
})

await t.test('a missing mesh gateway', deep, async t => {
  const [south, partner] = [await startCluster(t, 'south'), await startCluster(t, 'partner')]
  const { PeeringToken } = await south.api('POST', 'peering/token', { PeerName: 'partner' })
  await partner.api('POST', 'peering/establish', { PeerName: 'south', PeeringToken })
  await south.write('service-defaults', 'api', { Protocol: 'http' })
  await south.register('api', 9)
  await south.run(createGuest)
  const fill = { 'HOST:PORT': `127.0.0.1:${(await freePorts(1))[0]}` }
  const command = advised(await south.run('share api --with billing@acme,web@partner'), /none is registered/, fill)
  const { Problems } = await until('both problems are found', async () => {
    const summary = await south.api('GET', 'isthmus/traffic')
    return JSON.stringify(summary).match(/no mesh gateway is registered/gi)?.length === 2 && summary
  })
  const top = await south.run('top')
  for (const { Kind, Text } of Problems) if (Kind === 'gateway-down') t.equal(advised(top, new RegExp(Text), fill), command, Text)
  const gateway = start(process.execPath, [cliPath, ...command.split(' ')], env)
  t.teardown(() => gateway.stop('SIGKILL'))
  await until('it runs', async () => gateway.log().includes('is running'))
  t.ok(await checked(south, /no mesh gateway/i, false))
})

await t.test('an issuer that Vault does not renew', { skip: onlyDeep || (!vaultBin && 'there is no Vault') }, async t => {
  const vault = await startVault(t)
  await vault.addAnchor('vaulted')
  await vault.write('sys/policies/acl/mesh', { policy: 'path "+/root/sign-intermediate" { capabilities = ["update"] }' })
  const token = (await vault.write('auth/token/create', { policies: ['mesh'] })).auth.client_token
  const ca_config = { address: vault.address, root_pki_path: 'vaulted', token }
  const cluster = await startCluster(t, 'vaulted', { connect: { ca_provider: 'vault', ca_config } })
  const issuers = async () => String((await cluster.api('GET', 'connect/ca/roots')).Roots[0].IntermediateCerts)
  const before = await issuers()
  await vault.seal()
  const text = await checked(cluster, /cannot be renewed/, true)
  await vault.unseal()
  await follow(text, /cannot be renewed/)
  t.not(await issuers(), before, 'there is a new issuer')
  t.ok(await checked(cluster, /cannot be renewed/, false))
})

await t.test('a supplied CA that expires, and certificate-staged', deep, async t => {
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
