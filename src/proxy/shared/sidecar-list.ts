/** Follows the agent's list of sidecars with blocking queries, and keeps it in the cache directory for a start without the agent. */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import { InternalClient } from '../../api-client/internal-client.ts'
import { verifiedText, withChecksum } from '../../lib/text/checked-json.ts'
import { MeshError, messageOf } from '../../lib/errors.ts'
import type { Logger } from '../../lib/log.ts'
import { replaceFile } from '../../lib/host/replace-file.ts'
import { HostSidecar, HostSidecars, hostSidecarsPath } from '../../wire/proxies/host-sidecars.ts'
import { makeCacheDirectory, ProxyCache } from '../control/cache.ts'
import type { ServiceTokens } from './service-tokens.ts'

export interface SidecarListOptions {
  tokens: ServiceTokens
  cacheDir: string | undefined
  logger: Logger
  onList: (list: HostSidecars) => void
}

/** `wait` is the duration of a blocking query, and must stay within the client's timeout. `pauseMs` batches a burst of registrations. */
const times = { wait: '5s', pauseMs: 50, retryMs: 1000 } as const
const tokenAdvice = 'give it a token with service:read for all of them, such as any service identity (--token-file or --token-dir)'

export class SidecarList {
  /** Why the list may be outdated or incomplete. Empty while it is current and complete. */
  problem = 'waiting for the list of sidecars'
  readonly #options: SidecarListOptions
  readonly #file: string | undefined
  #saved = ''

  constructor(options: SidecarListOptions) {
    const { cacheDir } = (this.#options = options)
    if (cacheDir) makeCacheDirectory(cacheDir)
    this.#file = cacheDir ? join(cacheDir, 'sidecars.json') : undefined
  }

  async follow(signal: AbortSignal): Promise<void> {
    let cached = this.#load()
    let hash = ''
    while (!signal.aborted) {
      let list = await this.#read(hash, signal)
      if (signal.aborted) return
      if (cached && !list?.isComplete) list = including(list, cached)
      else if (cached && list) this.#prune(cached, list)
      cached = undefined
      hash = list?.isComplete ? list.hash : ''
      if (list) this.#options.onList(list)
      await delay(hash ? times.pauseMs : times.retryMs, undefined, { ref: false })
    }
  }

  save(sidecars: readonly HostSidecar[]): void {
    if (this.#file === undefined) return
    const text = JSON.stringify(sidecars)
    try {
      if (text !== this.#saved) replaceFile(this.#file, withChecksum(text), 0o600, { durable: false })
    } catch (error) {
      this.#options.logger.warn({ error: messageOf(error) }, 'cannot write the list of sidecars to the cache directory')
    }
    this.#saved = text
  }

  /** Deletes the keys of sidecars that were deregistered while this process was down. */
  #prune(cached: readonly HostSidecar[], { sidecars }: HostSidecars): void {
    const { cacheDir, logger } = this.#options
    for (const { proxyId } of cached)
      if (!sidecars.some(each => each.proxyId === proxyId)) new ProxyCache(cacheDir!, proxyId, logger).delete()
  }

  #load(): HostSidecar[] | undefined {
    try {
      return this.#file === undefined ? undefined : HostSidecar.array().parse(JSON.parse(verifiedText(readFileSync(this.#file))))
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== 'ENOENT')
        this.#options.logger.warn('cannot read the cached list of sidecars; ignoring it')
      return undefined
    }
  }

  /**
   * Reads the list, trying the tokens in turn. The first token that sees all sidecars is used from then on. If none does, returns the union
   * of what they see.
   */
  async #read(hash: string, signal: AbortSignal): Promise<HostSidecars | undefined> {
    const { tokens, logger } = this.#options
    let list: HostSidecars | undefined
    let problem = `ACLs hide sidecars of this host from this process: ${tokenAdvice}`
    for (let tried = 0; tried < tokens.count; tried += 1, tokens.useNextForList()) {
      try {
        const client = new InternalClient(tokens.agentForList())
        const read = HostSidecars.parse(await client.get(`${hostSidecarsPath}?hash=${hash}&wait=${times.wait}`, signal))
        list = read.isComplete ? read : including(read, list?.sidecars ?? [])
        if (read.isComplete) break
      } catch (error) {
        const code = error instanceof MeshError ? error.code : undefined
        const advice = code === 'permission-denied' ? tokenAdvice : code === 'not-found' ? 'upgrade the agent' : 'check that the agent runs'
        problem = `cannot list the sidecars of this host (${messageOf(error).trim()}): ${advice}`
        if (code !== 'permission-denied') break
      }
    }
    if (list?.isComplete) problem = ''
    if (problem && problem !== this.problem && !signal.aborted) logger.warn(`${problem}; retrying`)
    this.problem = problem
    return list
  }
}

function including(list: HostSidecars | undefined, others: readonly HostSidecar[]): HostSidecars {
  const byId = new Map([...others, ...(list?.sidecars ?? [])].map(each => [each.proxyId, each]))
  return { hash: '', trustDomain: list?.trustDomain, isComplete: false, sidecars: [...byId.values()] }
}
