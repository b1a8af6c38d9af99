/**
 * Computes the hash by which hashing policies assign a request to an endpoint (Consul's LoadBalancer.HashPolicies). As in Envoy, the
 * policies are applied in order and the hashes of their values combined, up to the first `terminal` policy that finds a value.
 */
import type { HashPolicy } from '../routing/balance-settings.ts'
import type { EditableRequest } from '../match/header-edit.ts'
import { byteString } from '../match/path.ts'
import { combine, hashText, mix } from './hash.ts'
import { realSources, type Sources } from './picker.ts'

/** The parts of a request that can be hashed; a RequestHead has them. */
export interface Hashable {
  /** Path and query. */
  readonly target: string
  get(name: string): string | undefined
  /** The host in HTTP/2. */
  readonly authority?: string
}

/** The result: a hash, and a cookie to set if the caller had none. */
export interface Affinity {
  hash: number | undefined
  /** Value of a Set-Cookie header for the response; empty for none. */
  setCookie: string
}

const token = /^[!#$%&'*+.^_`|~0-9A-Za-z-]+$/
const cookiePath = /^[\x20-\x3A\x3C-\x7E]*$/

interface Rule extends HashPolicy {
  seed: number
  /** The percent-encoded name of a query parameter, as browsers send it. */
  escaped: string
}

export class RequestHash {
  readonly #rules: readonly Rule[]
  readonly #random: () => number

  constructor(policies: readonly HashPolicy[], { random }: Sources = realSources) {
    this.#random = random
    this.#rules = policies.map(policy => {
      const name = policy.field === 'header' ? policy.name.toLowerCase() : byteString(policy.name)
      const escaped = name.replace(/[^!-~]/g, byte => `%${byte.charCodeAt(0).toString(16).toUpperCase().padStart(2, '0')}`)
      // A name or path that is invalid in Set-Cookie disables the cookie.
      const generates = policy.field === 'cookie' && policy.generate && token.test(name) && cookiePath.test(policy.generate.path)
      return { ...policy, name, escaped, generate: generates ? policy.generate : undefined, seed: hashText(policy.field) }
    })
  }

  /** Writes the result to `into`, which the caller reuses. `source` is the address of the client. */
  of(request: Hashable, source: string, into: Affinity): void {
    let hash: number | undefined
    into.setCookie = ''
    for (const rule of this.#rules) {
      const text = textOf(rule, request, source) ?? this.#made(rule, into)
      if (text === undefined) continue
      const one = hashText(text, rule.seed)
      hash = hash === undefined ? one : combine(hash, one)
      if (rule.terminal) break
    }
    into.hash = hash
  }

  /** Generates a cookie if the policy has one. Its value is hashed, so that later requests with it go to the same endpoint. */
  #made({ generate, name }: Rule, into: Affinity): string | undefined {
    if (generate === undefined || into.setCookie !== '') return undefined
    const half = () => ((this.#random() * 4_294_967_296) >>> 0).toString(16).padStart(8, '0')
    const value = half() + half()
    const age = generate.ttlMs > 0 ? `; Max-Age=${Math.ceil(generate.ttlMs / 1000)}` : ''
    const path = generate.path === '' ? '' : `; Path=${generate.path}`
    into.setCookie = `${name}=${value}${age}${path}; HttpOnly`
    return value
  }
}

/**
 * The seeds make the choices of a user's split, of its moves and of its instance independent. All proxies must agree on the seed of splits,
 * so a change of it would move users between versions during an upgrade.
 */
export const pointSeeds = { move: 0, split: 0x9e3779b9 } as const

/** Converts a request's hash to a number in [0, 1). A request without a hash gets a random one. */
export function pointOf(hash: number | undefined, seed: number): number {
  return hash === undefined ? Math.random() : mix(hash ^ seed) / 2 ** 32
}

/** Adds a generated cookie to its request, so that later attempts and later proxies hash it instead of generating their own. */
export function addCookie(request: Pick<EditableRequest, 'headers' | 'remove' | 'append'>, setCookie: string): void {
  const { headers } = request
  const sent = headers.filter((_, i) => i % 2 === 1 && headers[i - 1] === 'cookie')
  request.remove('cookie')
  request.append('cookie', [setCookie.split(';', 1)[0], ...sent].join('; '))
}

function textOf({ field, name, escaped }: Rule, request: Hashable, source: string): string | undefined {
  switch (field) {
    case 'header':
      return request.get(name) ?? (name === 'host' ? request.authority : undefined)
    case 'cookie': {
      const cookies = request.get('cookie')
      return cookies === undefined ? undefined : cookieOf(cookies, name)
    }
    case 'query_parameter':
      return parameterOf(request.target, name) ?? (escaped === name ? undefined : parameterOf(request.target, escaped))
    case 'source_ip':
      return source === '' ? undefined : name + source
  }
}

/** The value of the first cookie with this name, without quotes. */
function cookieOf(cookies: string, name: string): string | undefined {
  for (let at = 0; at < cookies.length;) {
    while (cookies.charCodeAt(at) === 32 || cookies.charCodeAt(at) === 9) at++
    const semicolon = cookies.indexOf(';', at)
    const end = semicolon < 0 ? cookies.length : semicolon
    if (cookies.startsWith(name, at) && cookies.charCodeAt(at + name.length) === 61) {
      const value = cookies.slice(at + name.length + 1, end).trim()
      const quoted = value.length > 1 && value.startsWith('"') && value.endsWith('"')
      const bare = quoted ? value.slice(1, -1) : value
      return bare === '' ? undefined : bare
    }
    at = end + 1
  }
  return undefined
}

/** The value of the first query parameter with this name, not decoded. */
function parameterOf(target: string, name: string): string | undefined {
  const query = target.indexOf('?')
  if (query < 0) return undefined
  for (let at = query + 1; at <= target.length;) {
    const ampersand = target.indexOf('&', at)
    const end = ampersand < 0 ? target.length : ampersand
    if (target.startsWith(name, at) && at + name.length < end && target.charCodeAt(at + name.length) === 61) {
      return target.slice(at + name.length + 1, end)
    }
    at = end + 1
  }
  return undefined
}
