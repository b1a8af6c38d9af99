/**
 * Gets issuers from the PKI engine of Vault, with the settings of Consul's provider. The key is made here; Vault only signs it. Each renewal logs in
 * again and rereads the credential files, so no token is renewed.
 */
import { readFile } from 'node:fs/promises'
import * as z from 'zod'
import { messageOf, type MeshError } from '../../../lib/errors.ts'
import { joinedPems } from '../../../lib/tls/pem.ts'
import { createCsr } from '../../../lib/tls/signing-request.ts'
import { backdateMs } from '../../../lib/time/validity.ts'
import { signingId } from '../../../mesh/names/spiffe.ts'
import { caCommonName, newPrivateKey } from './certificate.ts'
import { hiddenValue, knownMembers, providerError, unsupportedOfVault } from './configuration.ts'
import type { IssuerSource } from './issuer.ts'
import { callVault } from './vault-client.ts'

/** How far Vault backdates a certificate by default. */
const vaultBackdateMs = 30_000
const accountTokenFile = '/var/run/secrets/kubernetes.io/serviceaccount/token'

const Login = z.object({ auth: z.object({ client_token: z.string() }) })
const Signed = z.object({
  data: z.object({ certificate: z.string(), issuing_ca: z.string(), ca_chain: z.array(z.string()).nullish() }),
})

/** The token of a login whose signing has failed, by auth method. The next attempt reuses it, because a secret ID may have only one use. */
const unspentTokens = new WeakMap<object, string>()

/**
 * With `origin` 'api', the configuration may use no credential files and no environment variables. Otherwise a caller of the API could send
 * a file of the server to an address of their choice.
 */
export function vaultSource(config: Record<string, unknown>, origin: 'agent' | 'api'): IssuerSource {
  const env = origin === 'agent' ? process.env : {}
  const address = text(config['Address']) || (env['VAULT_ADDR'] ?? '')
  const mount = pathOf(config['RootPKIPath'])
  const refused = unsupportedOfVault.filter(name => config[name])
  if (!/^https?:\/\//.test(address) || !URL.canParse(address))
    throw providerError('the provider vault needs an Address such as https://vault.example:8200')
  if (mount === '') throw providerError('the provider vault needs RootPKIPath, the mount of the CA that signs for this cluster')
  if (refused.length > 0) throw providerError(`${refused.join(', ')}: not supported; verify Vault with CAFile and TLSServerName`)
  const method = config['AuthMethod'] ? authMethod(config['AuthMethod'], origin) : undefined
  const token = text(config['Token']) || (method ? '' : (env['VAULT_TOKEN'] ?? ''))
  if (token === hiddenValue) throw providerError('give Token again, because Address has changed')
  if ((token === '') === (method === undefined)) throw providerError('the provider vault needs either Token or AuthMethod')

  const server = {
    address,
    caFile: text(config['CAFile'] || env['VAULT_CACERT']),
    caPem: text(env['VAULT_CACERT_BYTES']),
    certFile: text(config['CertFile'] || env['VAULT_CLIENT_CERT']),
    keyFile: text(config['KeyFile'] || env['VAULT_CLIENT_KEY']),
    serverName: text(config['TLSServerName'] || env['VAULT_TLS_SERVER_NAME']),
  }
  if ((server.certFile === '') !== (server.keyFile === '')) throw providerError('a client certificate needs both CertFile and KeyFile')
  if (server.keyFile !== '' && origin === 'api')
    throw providerError("a client certificate can only be named in the agent's connect.ca_config; set the provider there")
  const namespace = text(config['Namespace'] || env['VAULT_NAMESPACE'])
  const expected = <T>(schema: z.ZodType<T>, response: unknown): T => {
    const read = schema.safeParse(response)
    if (!read.success) throw providerError('the response is not that of Vault; check Address, RootPKIPath and MountPath')
    return read.data
  }
  const sign = async (body: object, status = 200): Promise<unknown> => {
    const signWith = (secret: string) => {
      const headers = { 'X-Vault-Token': secret, 'X-Vault-Namespace': text(config['RootPKINamespace']) || namespace }
      return callVault(server, `${mount}/root/sign-intermediate`, { body, headers, accepts: each => each === status })
    }
    if (!method) return signWith(token)
    const key = block(config['AuthMethod'])
    const isReused = unspentTokens.has(key)
    if (!isReused) {
      const request = { body: await method.body(), headers: { 'X-Vault-Namespace': namespace } }
      unspentTokens.set(key, expected(Login, await callVault(server, `auth/${method.mount}/login`, request)).auth.client_token)
    }
    try {
      const signed = await signWith(unspentTokens.get(key)!)
      unspentTokens.delete(key)
      return signed
    } catch (error) {
      if (!isReused || ((error as Error).cause as Partial<MeshError>).code !== 'permission-denied') throw error
      unspentTokens.delete(key)
      return sign(body, status)
    }
  }

  return {
    isPolled: false,
    async fetch({ trustDomain, settings }) {
      const key = await newPrivateKey(settings.key)
      const request = {
        csr: createCsr(key, signingId(trustDomain)),
        common_name: caCommonName(trustDomain),
        exclude_cn_from_sans: true,
        uri_sans: signingId(trustDomain),
        max_path_length: 0,
        ttl: `${Math.floor(settings.intermediateTtlMs / 1000)}s`,
      }
      let backdatedMs = backdateMs
      const response = await sign({ ...request, not_before_duration: `${backdateMs / 1000}s` }).catch((error: unknown) => {
        // Vault refuses to backdate a certificate to before its own CA's start, which happens with a new CA. There is no error code for
        // that.
        if (!messageOf(error).includes("notBefore before signer's")) throw error
        backdatedMs = vaultBackdateMs
        return sign(request)
      })
      const { certificate, issuing_ca: anchors, ca_chain: above } = expected(Signed, response).data
      return { key, anchors, backdatedMs, chain: joinedPems([...new Set([certificate, ...(above ?? [])].map(pem => pem.trim()))]) }
    },
    async probe(isThorough) {
      // A proxy may allow only the paths for login and signing, so its refusal of this one is no problem.
      if (!isThorough) await callVault(server, 'sys/health?standbyok=true&perfstandbyok=true', { accepts: status => status < 500 })
      // Vault checks the permission before it refuses the empty request with 400.
      else if (!method?.mayBeSingleUse) await sign({}, 400)
    },
  }
}

function authMethod(given: unknown, origin: 'agent' | 'api'): { mount: string; mayBeSingleUse?: boolean; body: () => Promise<object> } {
  if (given === hiddenValue) throw providerError('give AuthMethod again, because Address has changed')
  const { Type: type, MountPath, Params } = knownMembers(block(given), ['Type', 'MountPath', 'Params'])
  const params = block(Params)
  const secret = (name: string, fileKey: string, defaultFile = '') => {
    const [value, file] = [text(params[name]), text(params[fileKey]) || defaultFile]
    if (value !== '' || file === '') return () => Promise.resolve(value)
    if (origin === 'api')
      throw providerError(`a credential file can only be named in the agent's connect.ca_config; set the provider there, or give ${name}`)
    return async () => (await readFile(file, 'utf8')).trim()
  }
  const mount = pathOf(MountPath) || text(type)
  if (type === 'approle') {
    const [role, id] = [secret('role_id', 'role_id_file_path'), secret('secret_id', 'secret_id_file_path')]
    return { mount, mayBeSingleUse: true, body: async () => ({ role_id: await role(), secret_id: await id() }) }
  }
  if (type !== 'kubernetes') throw providerError(`AuthMethod.Type ${JSON.stringify(type)} is not supported; use approle or kubernetes`)
  const jwt = secret('jwt', 'token_path', accountTokenFile)
  return { mount, body: async () => ({ role: text(params['role']), jwt: await jwt() }) }
}

const text = (value: unknown) => (typeof value === 'string' ? value.trim() : '')
const pathOf = (value: unknown) => text(value).split('/').filter(Boolean).map(encodeURIComponent).join('/')

/** HCL gives a block as a list of one object. */
function block(value: unknown): Record<string, unknown> {
  const first: unknown = Array.isArray(value) ? value[0] : value
  return typeof first === 'object' && first !== null ? (first as Record<string, unknown>) : {}
}
