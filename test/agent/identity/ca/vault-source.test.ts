// The Vault provider against a stand-in for standby nodes and proxies. test/e2e/security/vault.test.ts uses a real Vault.
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { createServer, type IncomingMessage } from 'node:http'
import { createServer as createHttpsServer } from 'node:https'
import type { AddressInfo } from 'node:net'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { readConfiguration, readSettings } from '../../../../src/agent/identity/ca/configuration.ts'
import { IssuerRenewal } from '../../../../src/agent/identity/ca/issuer-renewal.ts'
import { vaultSource } from '../../../../src/agent/identity/ca/vault-source.ts'
import { systemClock } from '../../../../src/lib/clock.ts'
import { silentLogger } from '../../../../src/lib/log.ts'
import { issue as certificate } from '../../../support/partner-pki.ts'
import { temporaryDirectory } from '../../../support/temporary-directory.ts'

type Answer = [status: number, body?: object, headers?: Record<string, string>]
const issued: Answer = [200, { auth: { client_token: 'fresh' }, data: { certificate: 'issuer', issuing_ca: 'anchor' } }]

/** `answer` may return undefined for a successful login or signature. */
async function standIn(t: Test, answer: (request: IncomingMessage) => Answer | undefined) {
  const requests: IncomingMessage[] = []
  const server = createServer((request, response) => {
    requests.push(request)
    const [status, body = {}, headers] = answer(request) ?? issued
    response.writeHead(status, headers).end(JSON.stringify(body))
  })
  await once(server.listen(0, '127.0.0.1'), 'listening')
  t.teardown(() => void server.close())
  const AuthMethod = { Type: 'approle', Params: { role_id: 'west', secret_id: 'once' } }
  const Address = `http://127.0.0.1:${(server.address() as AddressInfo).port}`
  const source = (origin: 'agent' | 'api' = 'agent') => vaultSource({ Address, RootPKIPath: 'pki', AuthMethod }, origin)
  const issue = (origin?: 'api') =>
    source(origin).fetch({ trustDomain: 'west.consul', settings: readSettings(readConfiguration({}).configuration.config) })
  return { Address, requests, source, issue, logins: () => requests.filter(each => each.url!.endsWith('/login')).length }
}

t.test('a redirect to the active node is followed once', async t => {
  const active = await standIn(t, () => undefined)
  const standby = await standIn(t, ({ url }) => [307, {}, { location: active.Address + url }])
  t.has(await standby.issue(), { anchors: 'anchor' })
  t.has(active.requests[1]!.headers, { 'x-vault-token': 'fresh', 'x-vault-request': 'true' })
  const loop = await standIn(t, ({ url }) => [307, {}, { location: url! }])
  await t.rejects(loop.issue(), { message: /login: status 307/ })
})

t.test('one secret ID suffices for one issuer', async t => {
  const refusals: Answer[] = [[400, { errors: ['no issuer yet'] }], [412], [400, { errors: ["notBefore before signer's"] }]]
  const vault = await standIn(t, ({ headers }) => (headers['x-vault-token'] ? refusals.shift() : undefined))
  await vault.source().probe!(true)
  await t.rejects(vault.issue(), { message: /no issuer yet/ })
  await t.resolves(vault.issue(), 'a lagging standby and a new CA are retried')
  t.equal(vault.logins(), 1, 'neither the probe nor a retry logs in')
  refusals.push([400, { errors: ["notBefore before signer's"] }], [403])
  await t.resolves(vault.issue(), 'a token that is used up is replaced')
})

t.test('a renewal does not need the health endpoint', async t => {
  const vault = await standIn(t, request => void (request.method === 'GET' && request.destroy()))
  const renew = async () => void (await vault.issue())
  await new IssuerRenewal({
    source: vault.source,
    isDue: () => true,
    renew,
    isLeading: () => true,
    clock: systemClock,
    logger: silentLogger(),
  }).look()
  t.match(vault.requests.at(-1)!.url, 'sign-intermediate', 'it signs although that request fails')
  await t.resolves((await standIn(t, () => [403])).source().probe!(false), 'a refusal of it is no problem')
})

t.test("only the agent's configuration uses Vault's variables", async t => {
  const vault = await standIn(t, () => undefined)
  t.teardown(() => void [delete process.env['VAULT_NAMESPACE'], delete process.env['VAULT_CACERT']])
  process.env['VAULT_NAMESPACE'] = 'team'
  await vault.issue()
  t.equal(vault.requests.at(-1)!.headers['x-vault-namespace'], 'team')
  process.env['VAULT_CACERT'] = 'missing-ca.pem'
  await t.rejects(vault.issue(), { message: /missing-ca.pem/ })
  await vault.issue('api')
  t.equal(vault.requests.at(-1)!.headers['x-vault-namespace'], undefined)
})

t.test('a Vault that requires a client certificate is called by its TLS name', async t => {
  const { cert, key } = certificate('vault', { names: ['vault.example'] })
  const file = join(temporaryDirectory('vault'), 'pair.pem')
  writeFileSync(file, cert + key)
  const server = createHttpsServer({ cert, key, ca: cert, requestCert: true }, (_, response) => void response.end('{}'))
  await once(server.listen(0, '127.0.0.1'), 'listening')
  t.teardown(() => void server.close())
  const Address = `https://127.0.0.1:${(server.address() as AddressInfo).port}`
  const config = { Address, RootPKIPath: 'pki', Token: 'any', CAFile: file, CertFile: file, KeyFile: file, TLSServerName: 'vault.example' }
  const probe = (changes = {}) => vaultSource({ ...config, ...changes }, 'agent').probe!(false)
  await t.resolves(probe(), 'the handshake succeeds')
  await t.rejects(probe({ CertFile: '', KeyFile: '' }), 'the stand-in requires the certificate')
  await t.rejects(probe({ TLSServerName: 'other.example' }), { message: /other.example/ }, 'the name is verified')
  t.throws(() => vaultSource(config, 'api'), { message: /only be named in the agent's/ }, "the API cannot use the server's keys")
})
