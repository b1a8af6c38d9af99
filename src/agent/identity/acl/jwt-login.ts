/**
 * Logins with a JSON web token. The JWT must be signed by a key of the auth method, be valid now, and match the method's issuer and one of
 * its audiences. The key, not the JWT, determines the algorithm. Claims are converted to strings for the selectors and names of binding
 * rules.
 */
import * as z from 'zod'
import { MeshError } from '../../../lib/errors.ts'
import { parsePublicKey } from '../../lib/public-key.ts'
import { decode, duration, isObject } from '../../../lib/shape.ts'
import type { Identity } from '../../../mesh/acl/binding.ts'
import type { AuthMethod } from '../../../mesh/acl/records.ts'
import { claimsProblem, parseToken, tokenLimits, type Claims, type Token } from '../../../mesh/authorization/jwt.ts'
import { isSignedBy, parseKeySet, type Key } from '../../../wire/jwt/jwt-verifier.ts'
import { invalid } from './grants.ts'
import { askIdentity, type IdentityRequest } from './identity-request.ts'
import { LoginKeys, type LoginContext } from './login-keys.ts'

const texts = z.array(z.string()).default([])
const mappings = z.record(z.string(), z.string()).default({})
const JwtConfig = z.object({
  jwtSupportedAlgs: texts,
  boundAudiences: texts,
  claimMappings: mappings,
  listClaimMappings: mappings,
  oidcDiscoveryUrl: z.string().default(''),
  oidcDiscoveryCaCert: z.string().default(''),
  jwksUrl: z.string().default(''),
  jwksCaCert: z.string().default(''),
  jwtValidationPubKeys: texts,
  boundIssuer: z.string().default(''),
  expirationLeewayMs: duration('ExpirationLeeway').default(0),
  notBeforeLeewayMs: duration('NotBeforeLeeway').default(0),
  clockSkewLeewayMs: duration('ClockSkewLeeway').default(0),
})
type JwtConfig = z.infer<typeof JwtConfig>

/** Converts a configured leeway to seconds: 0 selects the default, and a negative value means no leeway. */
const seconds = (ms: number, byDefault: number) => (ms === 0 ? byDefault : Math.max(0, ms / 1000))
const defaultLeeway = 150
const defaultSkew = 60

export class JwtLogin {
  readonly #config: JwtConfig
  readonly #name: string
  readonly #context: LoginContext
  /** The static keys of `JWTValidationPubKeys`. Undefined if the provider publishes its keys. */
  readonly #configured: Key[] | undefined
  #published: LoginKeys | undefined

  constructor({ name, config }: AuthMethod, context: LoginContext) {
    this.#name = name
    this.#context = context
    const decoded = decode(JwtConfig, config ?? {}, { weak: true })
    if (!decoded.ok) throw refused(decoded.issues.map(each => `${each.path}: ${each.message}`).join('; '))
    this.#config = decoded.value
    const { oidcDiscoveryUrl, jwksUrl, jwtValidationPubKeys, claimMappings, listClaimMappings } = this.#config
    if ([oidcDiscoveryUrl, jwksUrl, jwtValidationPubKeys.join('')].filter(Boolean).length !== 1) {
      throw refused(`exactly one of 'JWTValidationPubKeys', 'JWKSURL', or 'OIDCDiscoveryURL' must be set for type "jwt"`)
    }
    for (const [member, mapping] of Object.entries({ ClaimMappings: claimMappings, ListClaimMappings: listClaimMappings })) {
      const twice = Object.values(mapping).find((name, i, all) => all.indexOf(name) !== i)
      if (twice !== undefined) throw refused(`${member} contains multiple mappings for key ${JSON.stringify(twice)}`)
    }
    this.#configured = this.#staticKeys()
  }

  get variables(): string[] {
    return Object.values(this.#config.claimMappings).map(name => `value.${name}`)
  }

  /** Only mapped claims may be used in selectors. A misspelt claim would be empty, and match every login with `!=`. */
  get fields(): z.ZodType {
    const members = (mapping: Record<string, string>, type: z.ZodType) =>
      z.object(Object.fromEntries(Object.values(mapping).map(name => [name, type.meta({ wire: name })])))
    return z.object({
      value: members(this.#config.claimMappings, z.string()).meta({ wire: 'value', isMap: true }),
      list: members(this.#config.listClaimMappings, z.array(z.string())).meta({ wire: 'list', isMap: true }),
    })
  }

  /** Throws if the keys cannot be fetched, because no login would succeed. */
  async check(): Promise<void> {
    try {
      if (!this.#configured) await this.#fetchKeySet()
    } catch (error) {
      throw refused((error as Error).message)
    }
  }

  async identify(token: string): Promise<Identity> {
    const claims = await this.#claims(token)
    const { claimMappings, listClaimMappings } = this.#config
    const value: Record<string, string> = {}
    const list: Record<string, string[]> = {}
    for (const [source, name] of Object.entries(claimMappings)) {
      const found = claimAt(claims, source)
      if (found !== undefined && found !== null) value[name] = textOf(found, source)
    }
    for (const [source, name] of Object.entries(listClaimMappings)) {
      const found = claimAt(claims, source)
      if (found === undefined || found === null) continue
      list[name] = (Array.isArray(found) ? (found as unknown[]) : [found]).map(each => textOf(each, source)).filter(Boolean)
    }
    const variables = Object.fromEntries(
      Object.values(claimMappings).map(name => [`value.${name}`, Object.hasOwn(value, name) ? value[name]! : '']),
    )
    return { fields: { value, list }, variables }
  }

  close(): void {
    this.#published?.close()
  }

  async #claims(text: string): Promise<Claims> {
    const { boundAudiences: audiences, boundIssuer, jwtSupportedAlgs: algorithms, clockSkewLeewayMs, expirationLeewayMs } = this.#config
    if (text.length > tokenLimits.loginLength) throw denied(`the token is longer than ${tokenLimits.loginLength} bytes`)
    const token = parseToken(text, tokenLimits.loginLength)
    if (token === undefined) throw denied('the token is not a JWT')
    if (algorithms.length > 0 && !algorithms.includes(token.header['alg'] as string)) throw denied('its algorithm is not supported')
    if (!(await this.#isSigned(token))) throw denied('the token is signed by no key of the provider')
    const clockSkewSeconds = seconds(clockSkewLeewayMs, defaultSkew)
    const { claims } = token
    const now = Date.now() / 1000
    const problem = claimsProblem(claims, { issuer: boundIssuer || this.#config.oidcDiscoveryUrl, audiences, clockSkewSeconds }, now)
    if (problem !== undefined) throw denied(`the token ${problem}`)
    const { exp, nbf, iat, aud } = claims
    if (aud !== undefined && audiences.length === 0) throw denied('the token names an audience, and the auth method has no BoundAudiences')
    const starts = [nbf, iat].filter(each => typeof each === 'number')
    if (exp === undefined && starts.length === 0) throw denied('the token has neither an issue time nor an expiry')
    if (starts.some(each => each > now + clockSkewSeconds)) throw denied('the token is not valid yet')
    const end = exp === undefined ? Math.max(...starts) + seconds(expirationLeewayMs, defaultLeeway) + clockSkewSeconds : Infinity
    if (now >= end) throw denied('the token has expired')
    return claims
  }

  async #isSigned(token: Token): Promise<boolean> {
    if (this.#configured) return this.#configured.some(key => isSignedBy(token, key))
    const uri = this.#config.jwksUrl || this.#config.oidcDiscoveryUrl
    this.#published ??= new LoginKeys({ ...this.#context, method: this.#name, uri, read: signal => this.#fetchKeySet(signal) })
    return this.#published.haveSigned(token)
  }

  async #fetchKeySet(signal?: AbortSignal): Promise<string> {
    const { jwksUrl, jwksCaCert, oidcDiscoveryUrl, oidcDiscoveryCaCert } = this.#config
    const request = { ca: jwksUrl ? jwksCaCert : oidcDiscoveryCaCert, signal }
    const text = JSON.stringify(await askIdentity(jwksUrl || (await discoverJwksUrl(oidcDiscoveryUrl, request)), request))
    if (parseKeySet(text)) return text
    throw new MeshError('unavailable', 'JWKSURL or OIDCDiscoveryURL returns no JSON web keys; check that it points to a key set')
  }

  #staticKeys(): Key[] | undefined {
    const pems = this.#config.jwtValidationPubKeys
    if (pems.length === 0) return undefined
    const keys = pems.map((pem, i) => {
      try {
        return parsePublicKey(pem).export({ format: 'jwk' })
      } catch {
        throw refused(`error parsing public key JWTValidationPubKeys[${i}]: it is not an RSA, EC or Ed25519 key in PEM`)
      }
    })
    return parseKeySet(JSON.stringify({ keys }))!.keys
  }
}

async function discoverJwksUrl(url: string, request: IdentityRequest): Promise<string> {
  const about = await askIdentity(`${url.replace(/\/$/, '')}/.well-known/openid-configuration`, request)
  const { issuer, jwks_uri: keys } = isObject(about) ? about : {}
  if (issuer !== url)
    throw new MeshError('unavailable', `the issuer of ${url} calls itself ${JSON.stringify(issuer)}; set OIDCDiscoveryURL to that`)
  if (typeof keys !== 'string') throw new MeshError('unavailable', `${url} names no keys (jwks_uri)`)
  return keys
}

function refused(why: string): MeshError {
  return invalid(`Invalid Auth Method: ${why}`)
}

function denied(why: string): MeshError {
  return new MeshError('permission-denied', `Permission denied: login refused: ${why}`)
}

/** `source` is a JSON pointer (RFC 6901) if it begins with a slash. Otherwise it is the name of a claim, which may contain dots. */
function claimAt(claims: Claims, source: string): unknown {
  if (!source.startsWith('/')) return Object.hasOwn(claims, source) ? claims[source] : undefined
  let found: unknown = claims
  for (const part of source.slice(1).split('/')) {
    const key = part.replaceAll('~1', '/').replaceAll('~0', '~')
    if (typeof found !== 'object' || found === null || !Object.hasOwn(found, key)) return undefined
    found = (found as Claims)[key]
  }
  return found
}

function textOf(value: unknown, source: string): string {
  if (typeof value === 'string') return value
  if (typeof value === 'number' || typeof value === 'boolean') return String(value)
  throw denied(`its claim ${JSON.stringify(source)} is not a string`)
}
