/**
 * Verifies JSON web tokens with the keys of the plan's providers. A token is verified once and remembered until it expires. The key
 * determines the algorithm, never the token. A token is valid only while its provider has the key that signed it.
 */
import {
  createPublicKey,
  createSecretKey,
  constants,
  createHash,
  createHmac,
  timingSafeEqual,
  verify,
  type webcrypto,
  type KeyObject,
} from 'node:crypto'
import { LRUCache } from 'lru-cache'
import { isObject } from '../../lib/shape.ts'
import type { EditableHead } from '../../mesh/match/header-edit.ts'
import { isEditable } from '../../mesh/config/header-names.ts'
import {
  claimsProblem,
  endOf,
  parseToken,
  tokenLimits,
  tokensOf,
  type Claims,
  type Token,
  type TokenExplainer,
  type TokenFacts,
  type TokenReader,
} from '../../mesh/authorization/jwt.ts'
import type { JwtProviderResource } from '../../mesh/snapshot/snapshot.ts'

type JsonWebKey = webcrypto.JsonWebKey & { kid?: unknown }

export const verifierLimits = { keys: 64, remembered: 1024, tokensPerRequest: 4 } as const

export interface Key {
  /** Digest of the key itself, to recognize it in a later key set. */
  digest: string
  kid: string | undefined
  /** Algorithms allowed for this key. */
  algorithms: readonly string[]
  key: KeyObject
}

/** The keys that a proxy has from the `keySource` of a provider; none before the first successful read. */
export interface LoadedKeys {
  keys: readonly Key[]
  /** Called for each token that is valid except that none of `keys` has signed it. Returns a promise while the keys are fetched. */
  onUnknownKey: () => Promise<void> | undefined
}

export interface ExplainedTokens extends TokenExplainer {
  /** Also accepts the tokens whose signature cannot be checked here, because only proxies have the keys. */
  assumingSigned: TokenReader
}

/** The head of a request, from which tokens are read and removed. */
export type TokenHead = TokenFacts & EditableHead

export class JwtVerifier {
  readonly #providers: ReadonlyMap<string, Provider>

  /** A provider with a `keySource` accepts no token unless `loaded` has its keys. */
  constructor(providers: ReadonlyMap<string, JwtProviderResource>, loaded?: ReadonlyMap<string, LoadedKeys>) {
    this.#providers = new Map([...providers].map(([name, resource]) => [name, providerOf(resource, loaded?.get(name))]))
  }

  /** Reads the tokens of a request. `now` returns the current providers, so that tokens of a removed provider or key become invalid. */
  read(request: TokenFacts, now: () => JwtVerifier | undefined): Carried {
    const found = new Map<string, Valid>()
    const carried = new Carried(found, now)
    for (const [name, provider] of this.#providers) {
      const valid = provider.read(request, carried)
      if (valid !== undefined) found.set(name, valid)
    }
    return carried
  }

  /** Reads the tokens of a request like `read`, and also gives the reason for each rejection, for diagnostics. */
  explain(request: TokenFacts): ExplainedTokens {
    const carried = this.read(request, () => this)
    const problem = (name: string) => this.#providers.get(name)?.problem(request) ?? 'there is no such provider'
    const claims = (name: string) => carried.claims(name)
    return { claims, problem, assumingSigned: { claims: name => claims(name) ?? this.#providers.get(name)?.uncheckedClaims(request) } }
  }

  /** True if the provider still exists, and still has the key that signed the token. */
  hasKeyOf(provider: string, valid: Valid): boolean {
    return this.#providers.get(provider)?.hasKeyOf(valid) === true
  }

  /** Prepares the request for the app: adds claims where a provider says so, and removes tokens that must not be forwarded. */
  pass(carried: Carried, head: TokenHead): void {
    for (const [name, provider] of this.#providers) provider.pass(carried.found.get(name), head)
  }

  /** Removes the headers in which the app expects claims. Call this for a request whose tokens are not read. */
  removeClaims(head: TokenHead): void {
    for (const provider of this.#providers.values()) provider.pass(undefined, head)
  }
}

/** The tokens of a request that were valid when it arrived, each until it expires. */
export class Carried implements TokenReader {
  readonly found: ReadonlyMap<string, Valid>
  /** Set if a token has an unknown key, and the keys of its provider are being fetched. */
  keyFetch: Promise<void> | undefined
  readonly #now: () => JwtVerifier | undefined

  constructor(found: ReadonlyMap<string, Valid>, now: () => JwtVerifier | undefined) {
    this.found = found
    this.#now = now
  }

  /** Wall-clock time at which the next token expires. The request must then be authorized again. */
  get endsMs(): number {
    const now = Date.now()
    let first = Infinity
    for (const { endsMs } of this.found.values()) if (endsMs > now && endsMs < first) first = endsMs
    return first
  }

  claims(provider: string): Claims | undefined {
    const valid = this.found.get(provider)
    return valid !== undefined && Date.now() < valid.endsMs && this.#now()?.hasKeyOf(provider, valid) === true ? valid.claims : undefined
  }
}

type TokenHeader = NonNullable<JwtProviderResource['locations'][number]['header']>

interface Checked extends Pick<Token, 'header' | 'claims'> {
  /** Undefined if no key of the provider has signed the token. */
  signer: Key | undefined
  /**
   * The token's expiry on the monotonic clock. It only ever moves earlier, so setting the wall clock back does not extend the token's life.
   */
  endsByMs?: number
}

interface Valid extends Checked {
  signer: Key
  text: string
  /** When the token expires, by the wall clock. */
  endsMs: number
}

/** Providers cached by resource, so that verified tokens are remembered across plans. */
const providers = new WeakMap<JwtProviderResource, Provider>()

function providerOf(resource: JwtProviderResource, loaded: LoadedKeys | undefined): Provider {
  let provider = providers.get(resource)
  // Changed keys need a new provider, whose cache of verified tokens is empty.
  if (provider === undefined || provider.loaded !== loaded) providers.set(resource, (provider = new Provider(resource, loaded)))
  return provider
}

class Provider {
  readonly loaded: LoadedKeys | undefined
  readonly #resource: JwtProviderResource
  readonly #keys: readonly Key[]
  readonly #forwarding: JwtProviderResource['forwarding']
  /** The header locations whose tokens must not be forwarded to the app. */
  readonly #hidden: readonly { header: TokenHeader }[]
  /** Cache of checked tokens, by token text. False marks a text that is not a token. */
  readonly #seen = new LRUCache<string, Checked | false>({ max: verifierLimits.remembered })

  constructor(resource: JwtProviderResource, loaded: LoadedKeys | undefined) {
    this.loaded = loaded
    this.#resource = resource
    this.#keys = loaded?.keys ?? parseKeySet(Buffer.from(resource.jwks, 'base64').toString('utf8'))?.keys ?? []
    const { forwarding, locations } = resource
    // Config entries are checked when written, but a snapshot may come from elsewhere.
    this.#forwarding = forwarding !== undefined && isEditable(forwarding.header) ? forwarding : undefined
    this.#hidden = locations.flatMap(({ header }) =>
      header !== undefined && header.forward !== true && isEditable(header.name.toLowerCase()) ? [{ header }] : [],
    )
  }

  read(request: TokenFacts, carried: Carried): Valid | undefined {
    if (this.#keys.length === 0 && this.loaded === undefined) return undefined
    for (const text of this.#textsOf(request)) {
      const token = this.#check(text)
      if (token === false || this.#claimsProblem(token) !== undefined) continue
      const { header, claims, signer } = token
      if (signer !== undefined) return { header, claims, signer, text, endsMs: endOf(claims, this.#resource) }
      carried.keyFetch = this.loaded?.onUnknownKey() ?? carried.keyFetch
    }
    return undefined
  }

  hasKeyOf({ header, signer }: Valid): boolean {
    return this.#keys.includes(signer) || this.#keys.some(key => key.digest === signer.digest && isMeantFor(header, key))
  }

  /** Returns the claims of a token that is valid apart from its unchecked signature. This applies only if the keys are not loaded here. */
  uncheckedClaims(request: TokenFacts): Claims | undefined {
    if (!this.#keysAreElsewhere) return undefined
    const tokens = this.#textsOf(request).flatMap(text => this.#check(text) || [])
    return tokens.find(token => this.#claimsProblem(token) === undefined)?.claims
  }

  problem(request: TokenFacts): string {
    const elsewhere = this.#keysAreElsewhere
    if (this.#keys.length === 0 && !elsewhere) return 'has no key to check tokens with (Local.JWKS), so every token is refused'
    if (this.uncheckedClaims(request)) return 'the token may be valid: only the sidecar has the keys to check its signature'
    const [text] = this.#textsOf(request)
    if (text === undefined) return 'the request carries no token where this provider looks for one'
    const token = this.#check(text)
    if (token === false || (token.signer === undefined && !elsewhere)) return 'the token is signed by no key of the provider'
    return `the token ${this.#claimsProblem(token) ?? 'is valid'}`
  }

  pass(valid: Valid | undefined, head: TokenHead): void {
    const forwarding = this.#forwarding
    if (forwarding !== undefined) head.remove(forwarding.header)
    if (valid === undefined) return
    for (const location of this.#hidden) {
      if (tokensOf({ locations: [location] }, head).includes(valid.text)) head.remove(location.header.name.toLowerCase())
    }
    if (forwarding === undefined) return
    const [, claims = ''] = valid.text.split('.')
    head.append(forwarding.header, forwarding.pad ? claims.padEnd(Math.ceil(claims.length / 4) * 4, '=') : claims)
  }

  get #keysAreElsewhere(): boolean {
    return this.#resource.keySource !== undefined && this.loaded === undefined
  }

  #textsOf(request: TokenFacts): string[] {
    return tokensOf(this.#resource, request).slice(0, verifierLimits.tokensPerRequest)
  }

  /** Returns why the token's claims are invalid, if they are. A cached token stays expired even if the clock is set back. */
  #claimsProblem(token: Checked): string | undefined {
    const [nowMs, monotonicMs] = [Date.now(), performance.now()]
    token.endsByMs = Math.min(token.endsByMs ?? Infinity, monotonicMs + endOf(token.claims, this.#resource) - nowMs)
    return monotonicMs >= token.endsByMs ? 'has expired' : claimsProblem(token.claims, this.#resource, nowMs / 1000)
  }

  #check(text: string): Checked | false {
    if (text.length > tokenLimits.length) return false
    let checked = this.#seen.get(text)
    if (checked === undefined) {
      const token = parseToken(text)
      checked = token !== undefined && {
        header: token.header,
        claims: token.claims,
        signer: this.#keys.find(key => isSignedBy(token, key)),
      }
      this.#seen.set(text, checked)
    }
    return checked
  }
}

/** True if the algorithm and the key id in the header of a token fit the key. */
function isMeantFor({ alg, kid }: Claims, key: Key): boolean {
  return typeof alg === 'string' && key.algorithms.includes(alg) && (kid === undefined || key.kid === undefined || kid === key.kid)
}

export function isSignedBy({ header, signed, signature }: Token, candidate: Key): boolean {
  if (!isMeantFor(header, candidate)) return false
  const { key } = candidate
  const alg = header['alg'] as string
  const data = Buffer.from(signed)
  const hash = `sha${alg.slice(2)}`
  try {
    switch (alg.slice(0, 2)) {
      case 'HS': {
        const wanted = createHmac(hash, key).update(data).digest()
        return wanted.length === signature.length && timingSafeEqual(wanted, signature)
      }
      case 'RS':
        return verify(hash, data, key, signature)
      case 'PS':
        return verify(
          hash,
          data,
          { key, padding: constants.RSA_PKCS1_PSS_PADDING, saltLength: constants.RSA_PSS_SALTLEN_DIGEST },
          signature,
        )
      case 'ES':
        return verify(hash, data, { key, dsaEncoding: 'ieee-p1363' }, signature)
      default:
        return verify(null, data, key, signature)
    }
  } catch {
    return false
  }
}

const curves: Record<string, string> = { 'P-256': 'ES256', 'P-384': 'ES384', 'P-521': 'ES512' }
const rsaBits = 2048

/** The usable keys of a JSON web key set (RFC 7517), and the length of its list. Undefined if the text is not a key set. */
export function parseKeySet(text: string): { keys: Key[]; listed: number } | undefined {
  try {
    const { keys: list } = JSON.parse(text) as { keys?: unknown }
    if (!Array.isArray(list)) return undefined
    if (list.length > 0 && !list.some(each => isObject(each) && typeof each['kty'] === 'string')) return undefined
    return { keys: list.slice(0, verifierLimits.keys).flatMap(each => keyOf(each as JsonWebKey) ?? []), listed: list.length }
  } catch {
    return undefined
  }
}

function keyOf(jwk: JsonWebKey): Key | undefined {
  try {
    if (jwk['use'] !== undefined && jwk['use'] !== 'sig') return undefined
    const possible = algorithmsOf(jwk)
    const algorithms = jwk['alg'] === undefined ? possible : possible.filter(each => each === jwk['alg'])
    if (algorithms.length === 0) return undefined
    const key = jwk.kty === 'oct' ? secretOf(jwk.k) : createPublicKey({ key: jwk, format: 'jwk' })
    if (key === undefined) return undefined
    if (jwk.kty === 'RSA' && (key.asymmetricKeyDetails?.modulusLength ?? 0) < rsaBits) return undefined
    const bytes = key.type === 'secret' ? key.export() : key.export({ type: 'spki', format: 'der' })
    const digest = createHash('sha256').update(bytes).digest('base64')
    return { digest, kid: typeof jwk['kid'] === 'string' ? jwk['kid'] : undefined, algorithms, key }
  } catch {
    return undefined
  }
}

/** Refuses an empty HMAC secret, with which anyone could sign tokens. */
function secretOf(k: unknown): KeyObject | undefined {
  const bytes = Buffer.from(typeof k === 'string' ? k : '', 'base64url')
  return bytes.length === 0 ? undefined : createSecretKey(bytes)
}

function algorithmsOf({ kty, crv = '' }: JsonWebKey): string[] {
  switch (kty) {
    case 'RSA':
      return ['RS256', 'RS384', 'RS512', 'PS256', 'PS384', 'PS512']
    case 'EC':
      return curves[crv] === undefined ? [] : [curves[crv]]
    case 'OKP':
      return crv === 'Ed25519' ? ['EdDSA'] : []
    case 'oct':
      return ['HS256', 'HS384', 'HS512']
    default:
      return []
  }
}
