/**
 * Follows the addresses of one host name, of both IP families. It is looked up again when the shortest TTL of its records, CNAMEs included,
 * has passed, or sooner: container engines reassign an address long before its TTL ends. While no DNS server answers, the last addresses
 * stay, unless they fail. Use it for load balancing over all addresses, and dialer.ts for a single connection.
 */
import { Resolver } from 'node:dns/promises'
import { readFile } from 'node:fs/promises'
import { isIP } from 'node:net'
import { networkInterfaces } from 'node:os'
import { isLoopbackHost } from '../net/address.ts'
import { interleaveFamilies, isNegativeAnswer, resolverLimits, systemResolver } from './resolver.ts'

const lookupLimits = {
  /** Bounds of the time between two lookups. */
  leastMs: resolverLimits.retryMs,
  mostMs: resolverLimits.ttlMs,
  /** Time until the next lookup after an answer without a TTL, and after a failure. */
  defaultMs: resolverLimits.ttlMs,
  queryMs: 1000,
  tries: 2,
} as const

export interface HostOptions {
  /** The only DNS servers to ask, as `IP:PORT`. If empty: the hosts file and the DNS servers of the system. */
  servers: readonly string[]
  /** Called after the first lookup, and whenever the addresses have changed. */
  onChange: () => void
  onFailure: (text: string) => void
}

/** The result of a lookup for one IP family. `addresses` is undefined if no server has answered. */
interface Answer {
  addresses: string[] | undefined
  ttlMs: number
  code?: string
}

export class HostAddresses {
  /** Undefined until the first lookup has ended. */
  addresses: readonly string[] | undefined
  /** No server has answered yet. */
  isUnanswered = true
  readonly #name: string
  readonly #options: HostOptions
  #resolver: Resolver | undefined
  /** Undefined during a lookup. */
  #timer: NodeJS.Timeout | undefined
  #lookedUpMs = 0
  /** Consecutive lookups without any address. */
  #misses = 0
  /** Addresses that have failed since the last lookup. */
  readonly #failed = new Set<string>()
  #closed = false

  constructor(name: string, options: HostOptions) {
    this.#name = name
    this.#options = options
    void this.#refresh()
  }

  close(): void {
    this.#closed = true
    clearTimeout(this.#timer)
    this.#resolver?.cancel()
  }

  /** Looks the name up again soon. The address stays only if DNS confirms it, because another host may get it next. */
  reportFailure(address: string): void {
    if (this.#closed || !this.addresses?.includes(address)) return
    if (this.#timer && this.#failed.size === 0) this.#refreshAfter(this.#lookedUpMs + lookupLimits.leastMs - performance.now())
    this.#failed.add(address)
  }

  #refreshAfter(delayMs: number): void {
    clearTimeout(this.#timer)
    this.#timer = setTimeout(() => void this.#refresh(), Math.max(0, delayMs)).unref()
  }

  async #refresh(): Promise<void> {
    this.#timer = undefined
    const answers = await this.#lookUp()
    if (this.#closed) return
    const before = this.addresses
    const kept = before?.filter(each => !this.#failed.has(each))
    this.#failed.clear()
    this.#lookedUpMs = performance.now()
    const [v4, v6] = answers.map(
      ({ addresses }, i) => addresses?.toSorted() ?? kept?.filter(each => isIP(each) === (i === 0 ? 4 : 6)) ?? [],
    )
    const found = reachable(interleaveFamilies([...v4!, ...v6!])).slice(0, resolverLimits.addresses)
    const isFound = answers.some(({ addresses }) => addresses !== undefined && addresses.length > 0)
    if (!isFound) {
      const result = found.length > 0 ? 'keeping its last addresses' : 'correct the address of the service, or its record in DNS'
      this.#options.onFailure(`found no address of ${this.#name} (${answers[0].code ?? 'ENODATA'}): ${result}`)
    }
    this.#misses = found.length > 0 ? 0 : this.#misses + 1
    const mostMs = found.length > 0 ? lookupLimits.mostMs : Math.min(this.#misses * lookupLimits.leastMs, lookupLimits.defaultMs)
    const ttlMs = Math.min(...answers.map(each => each.ttlMs), mostMs)
    this.#refreshAfter(Math.max(lookupLimits.leastMs, ttlMs))
    const wasUnanswered = this.isUnanswered
    this.isUnanswered &&= !isFound && answers.some(({ addresses }) => addresses === undefined)
    if (before?.join() === found.join() && wasUnanswered === this.isUnanswered) return
    this.addresses = found
    this.#options.onChange()
  }

  async #lookUp(): Promise<[Answer, Answer]> {
    const { servers } = this.#options
    const listed = servers.length > 0 ? [] : await inHostsFile(this.#name)
    if (listed.length > 0) return withoutTtl(listed)
    // A new resolver is created for each lookup, because it reads the system's settings again and has no cache.
    const resolver = (this.#resolver = new Resolver({ timeout: lookupLimits.queryMs, tries: lookupLimits.tries }))
    if (servers.length > 0) resolver.setServers(servers)
    const answers = await Promise.all([
      answerOf(() => resolver.resolve4(this.#name, { ttl: true })),
      answerOf(() => resolver.resolve6(this.#name, { ttl: true })),
    ])
    if (servers.length > 0 || answers.some(({ addresses }) => addresses?.length !== 0)) return answers
    // Fall back to the system resolver, which alone applies search domains.
    return systemResolver
      .recheck(this.#name)
      .then(withoutTtl, (error: NodeJS.ErrnoException) =>
        error.code === 'EAI_AGAIN' ? [unanswered(error.code), unanswered(error.code)] : answers,
      )
  }
}

async function answerOf(query: () => Promise<{ address: string; ttl: number }[]>): Promise<Answer> {
  try {
    const records = await query()
    return { addresses: [...new Set(records.map(each => each.address))], ttlMs: Math.min(...records.map(each => each.ttl * 1000)) }
  } catch (error) {
    const { code = 'EFORMERR' } = error as NodeJS.ErrnoException
    return isNegativeAnswer({ code }) ? { addresses: [], ttlMs: Infinity, code } : unanswered(code)
  }
}

function unanswered(code: string): Answer {
  return { addresses: undefined, ttlMs: lookupLimits.defaultMs, code }
}

function withoutTtl(addresses: readonly string[]): [Answer, Answer] {
  const of = (family: number) => ({
    addresses: [...new Set(addresses.filter(each => isIP(each) === family))],
    ttlMs: lookupLimits.defaultMs,
  })
  return [of(4), of(6)]
}

async function inHostsFile(name: string): Promise<string[]> {
  const lines = (await readFile('/etc/hosts', 'utf8').catch(() => '')).toLowerCase().split('\n')
  return lines.flatMap(line => {
    const [address = '', ...names] = line.replace(/#.*/, '').trim().split(/\s+/)
    return names.includes(name) && isIP(address) !== 0 ? [address] : []
  })
}

/** Leaves out addresses of a family in which this host has no address of its own, unless none would be left. */
function reachable(addresses: string[]): string[] {
  if (new Set(addresses.map(each => isIP(each))).size < 2) return addresses
  const own = ownFamilies()
  const left = addresses.filter(each => isLoopbackHost(each) || own.has(isIP(each)))
  return left.length > 0 ? left : addresses
}

function ownFamilies(): Set<number> {
  try {
    const all = Object.values(networkInterfaces()).flatMap(each => each ?? [])
    return new Set(all.filter(({ internal, address }) => !internal && !address.startsWith('fe80:')).map(({ address }) => isIP(address)))
  } catch {
    // A sandbox may forbid listing the interfaces.
    return new Set([4, 6])
  }
}
