// A cluster whose issuer comes from a real Vault, under load from a peer.
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { isDeep } from '../../support/deep.ts'
import { temporaryDirectory } from '../../support/temporary-directory.ts'
import { verifies } from '../../agent/identity/ca/scene.ts'
import { startCaMesh } from '../../support/scenes/ca-mesh.ts'
import { ClusterProcess } from '../../support/processes.ts'
import { startVault, vaultBin } from '../../support/vault.ts'

const skip = vaultBin === undefined && 'there is no Vault (set VAULT_BIN): the provider vault was not tested'
if (skip) process.stderr.write(`# SKIPPED: ${skip}\n`)
t.setTimeout(900_000)

t.test('the provider vault', { skip, timeout: 900_000 }, async t => {
  const vault = await startVault(t)
  const [first, second] = [await vault.addAnchor('west'), await vault.addAnchor('west-2')]
  const allow = (capability: string) =>
    vault.write('sys/policies/acl/mesh', { policy: `path "+/root/sign-intermediate" { capabilities = ["${capability}"] }` })
  await allow('update')
  await vault.write('sys/auth/approle', { type: 'approle' })
  await vault.write('auth/approle/role/west', { token_policies: 'mesh', token_no_default_policy: true, token_ttl: '1m', role_id: 'west' })
  const secretId = async () => (await vault.write('auth/approle/role/west/secret-id')).data['secret_id']!
  const firstSecret = await secretId()
  const hcl = (directory: string, mount: string) => `
    connect {
      ca_provider = "vault"
      ca_config {
        address = "${vault.address}"
        root_pki_path = "${mount}"
        intermediate_pki_path = "unused"
        intermediate_cert_ttl = "2160h"
        auth_method {
          type = "approle"
          params = { role_id = "west", secret_id_file_path = "${join(directory, 'secret-id')}" }
        }
      }
    }`
  const mesh = await startCaMesh(t, directory => (writeFileSync(join(directory, 'secret-id'), firstSecret), hcl(directory, 'west')))
  const { isthmus, east, eventually } = mesh
  const issuer = async () => (await mesh.roots()).Roots.find(root => root.Active)!.IntermediateCerts![0]
  const renewal = async () => {
    const before = await issuer()
    await eventually('the issuer is renewed', async () => (await issuer()) !== before)
  }
  const limitLifetime = (max_lease_ttl: string) => vault.write('sys/mounts/west/tune', { max_lease_ttl, default_lease_ttl: max_lease_ttl })
  const certificates = async () => /certificates[^]*?\n(?=\S*\s*clocks)/.exec(await mesh.outputOf('check'))?.[0] ?? ''

  await t.test('the signing CA of Vault is the anchor', async t => {
    t.same(
      (await mesh.roots()).Roots.map(root => root.RootCert),
      [first],
    )
    t.ok(
      verifies(temporaryDirectory('ca'), first, await mesh.leaf('one'), '-partial_chain'),
      'openssl accepts a leaf with the anchor alone',
    )
    t.match(mesh.running.server.log(), 'intermediate_pki_path has no effect')
  })

  await t.test('with Vault sealed, leaves are still signed and check warns', async t => {
    await vault.seal()
    await eventually('check warns', async () => /cannot be renewed: Vault at .*Vault is sealed/.test(await certificates()))
    t.ok(verifies(temporaryDirectory('ca'), first, await mesh.leaf('two'), '-partial_chain'))
    await vault.unseal()
    await eventually('the warning ends', async () => !/cannot be renewed/.test(await certificates()))
  })

  await t.test('a peer that is down across two renewals reconnects; each reads the credential file again', async t => {
    await east.agent.stop()
    await vault.write('auth/approle/role/west/secret-id/destroy', { secret_id: firstSecret })
    t.match(await isthmus('connect ca rotate'), { code: 1, output: /auth\/approle\/login: status 400/ }, 'the old secret is refused')
    mesh.file('secret-id', await secretId())
    const seen = new Set([await issuer()])
    for (const _ of [1, 2]) seen.add(await isthmus('connect ca rotate').then(issuer))
    t.equal(seen.size, 3, 'there were two new issuers')
    await east.restartAgent()
    await mesh.works()
  })

  await t.test('automatic renewals and a change of the anchor lose no call', async t => {
    const traffic = mesh.load()
    // Vault shortens the lifetime that was asked for, and the renewal follows the actual one.
    await limitLifetime('40s')
    await isthmus('connect ca rotate')
    if (isDeep) for (const _ of [1, 2]) await renewal()
    await limitLifetime('87600h')
    await renewal()

    await mesh.running.host.stop('SIGKILL')
    mesh.file('more.hcl', `datacenter = "west"\n${hcl(mesh.file(''), 'west-2')}`)
    await mesh.restart('server')
    await eventually('the new anchor waits for the host', async () =>
      /"Awaited": "the host host"/.test((await isthmus('connect ca get-config')).output),
    )
    t.match(await certificates(), 'The new root of the CA waits for the host host')
    mesh.launch('host')
    await eventually('it is active', async () => (await mesh.roots()).Roots.find(root => root.Active)!.RootCert === second)
    t.ok(verifies(temporaryDirectory('ca'), second, await mesh.leaf('three'), '-partial_chain'), 'leaves lead to the new anchor')
    await traffic.reached(traffic.done + 50)
    await traffic.end()
    t.same(traffic.failures, [], `none of ${traffic.done} calls has failed`)
    await mesh.restart('host', 'api')
    await mesh.works()
  })

  await t.test('set-config moves a cluster to Vault, and never shows or redirects its token', async t => {
    const Token = (await vault.write('auth/token/create', { policies: ['mesh'], no_default_policy: true })).auth.client_token
    const path = '/v1/connect/ca/configuration'
    await east.api('PUT', path, { Provider: 'vault', Config: { Address: vault.address, RootPKIPath: 'west-2', Token } })
    const shown = (await east.api('GET', path)).json as { Config: object }
    t.match(shown, { Provider: 'vault', Config: { Token: 'hidden' } })
    t.notMatch((await east.api('GET', '/v1/isthmus/audit')).text, Token, 'not in the audit log')
    t.notOk(readFileSync(join(east.directory, 'data', 'store', 'data.mdb')).includes(Token), 'sealed in the store')
    t.equal((await east.api('PUT', path, shown)).status, 200, 'what was read can be written back')
    const elsewhere = { ...shown, Config: { ...shown.Config, Address: 'http://127.0.0.1:1' } }
    t.match((await east.api('PUT', path, elsewhere, true)).text, 'give Token again')
    await eventually('the shared anchor is reported', async () => /Peer east uses the same CA anchor/.test(await certificates()))

    await allow('read')
    await east.restartAgent()
    await eventually('a login that would not work is reported', async () =>
      /cannot be renewed.*status 403/.test((await east.cli('check')).stdout),
    )
  })

  await t.test('a new cluster does not start without its issuer', async t => {
    const connect = { ca_provider: 'vault', ca_config: { address: vault.address, root_pki_path: 'west', token: 'wrong' } }
    await t.rejects(ClusterProcess.startInsecure('north', { connect }), { message: /west\/root\/sign-intermediate: status 403/ })
  })
})
