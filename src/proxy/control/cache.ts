/**
 * Stores the last snapshot, the certificate with its key, and the levels of quotas on disk, so that a restarted proxy can serve while its
 * agent is down. Used only if a cache directory is configured. The directory has mode 0700, its files 0600; a used directory that others
 * can read is refused.
 *
 * Workers and the processes of a hot restart share a cache. A slower one must not bring back older rules, so it leaves a later revision alone.
 */
import { createHash, createPrivateKey } from 'node:crypto'
import { chmodSync, existsSync, mkdirSync, readdirSync, readFileSync, rmSync, statSync, unlinkSync } from 'node:fs'
import { join, resolve } from 'node:path'
import * as z from 'zod'
import { verifiedText, withChecksum } from '../../lib/text/checked-json.ts'
import { SavedClock } from '../../lib/time/cluster-clock.ts'
import { MeshError, messageOf } from '../../lib/errors.ts'
import type { Logger } from '../../lib/log.ts'
import { withBriefLock } from '../../lib/host/brief-lock.ts'
import { replaceFile, type ReplaceOptions, syncFileState } from '../../lib/host/replace-file.ts'
import { buildName, dataFormat } from '../../lib/version.ts'
import { changedResources, resourceKey } from '../../mesh/plan/plan.ts'
import { hasSameAccess } from '../../mesh/snapshot/same-access.ts'
import type { Resource } from '../../mesh/snapshot/snapshot.ts'
import { decodeResource, ResourceLine } from '../../wire/snapshots/snapshot-reader.ts'
import { identityOf } from './leaf.ts'
import { encodeSnapshot, revisionOfFile } from './snapshot-file.ts'
import type { ProxyIdentity } from '../identity/tls.ts'

const SavedSet = z.object({
  proxyId: z.string(),
  /** The build of isthmus that saved the resources. That build dropped the fields that it did not know. */
  by: z.string().default(''),
  revision: z.number(),
  savedAtMs: z.number(),
  resources: z.array(ResourceLine),
})
/** The endpoints that have changed after the revision `since`. They update any snapshot from that revision up to their own. */
const SavedEndpoints = SavedSet.extend({ since: z.number() })
const SavedLeaf = z.object({ certPem: z.string(), keyPem: z.string() })
/** The tokens that were left in each bucket, which is identified by its name, rate and burst. */
const QuotaLevels = z.object({
  savedAtMs: z.number(),
  tokens: z.array(z.tuple([z.tuple([z.string(), z.number(), z.number()]), z.number()])),
})
type QuotaLevels = z.infer<typeof QuotaLevels>

/** A snapshot with more resources takes milliseconds to write. */
export const smallSnapshotResources = 256
/** The whole snapshot is written again once this fraction of its resources is in the file of changed endpoints. */
const maxChangedFraction = 1 / 16
/** Changed endpoints are merged into the snapshot after this time, because their own file may be lost. */
const mergeAfterMs = 60_000
/** A later revision on disk that the agent does not reach within this time is from before a restore of its data. */
const catchUpMs = 5000

const retryMs = 1000
/** Builds with the same version number may know different fields. */
const ownBuild = `${buildName} format ${dataFormat}`

/** `stale` means that a restart may bring back older rules. `pending` means that the next `sync` line of the agent will decide. */
export type CacheState = 'current' | 'stale' | 'pending'

export interface SavedResources {
  resources: ReadonlyMap<string, Resource>
  revision: number
  /** Wall-clock time at which the snapshot was saved. */
  savedAtMs: number
}

export function makeCacheDirectory(dir: string): void {
  mkdirSync(dir, { recursive: true, mode: 0o700 })
  if (isNewVolume(dir)) chmodSync(dir, 0o700)
  // Windows has no such permission bits.
  if (process.platform !== 'win32' && (statSync(dir).mode & 0o077) !== 0) {
    throw new MeshError(
      'permission-denied',
      `the cache directory ${dir} is accessible to other users and would contain a private key: run chmod 700 on it`,
    )
  }
}

/** True for an open directory of this user that nothing but an enrolment has used, so that closing it takes nothing from others. */
function isNewVolume(dir: string): boolean {
  const { uid, mode } = statSync(dir)
  const isOnlyReadable = (mode & 0o077) !== 0 && (mode & 0o002) === 0
  return uid === process.getuid?.() && isOnlyReadable && readdirSync(dir).every(name => /^(enrolled-|lost\+found$)/.test(name))
}

export class ProxyCache {
  readonly #dir: string
  readonly #proxyId: string
  readonly #stem: string
  readonly #logger: Logger
  /** The last saved state. `since` is the revision of the last whole snapshot, and `changed` has the keys of the endpoints saved after it. */
  #saved: { resources: ReadonlyMap<string, Resource>; revision: number; since: number; changed: Set<string> } | undefined
  #mergeAtMs = Infinity
  /** The revision that this process last saved, or found at its start. */
  #revision: number
  /** Set while saves are skipped because of a later revision on disk. */
  #behindSinceMs: number | undefined
  /** The last saved certificate, which is written again if its file is deleted. */
  #identity: ProxyIdentity | undefined
  /** The snapshot whose write has failed. */
  #unsaved: { resources: ReadonlyMap<string, Resource>; revision: number; retryAtMs: number } | undefined
  /** The revision of the snapshot that stays on disk in place of `#unsaved`, because it grants the same access. */
  #equivalent: number | undefined
  /** The files whose last write has failed. */
  readonly #failing = new Set<string>()
  /** Why the cache may still have older rules. Undefined if it is up to date or deleted. */
  problem: string | undefined

  /** Creates the directory if it does not exist. */
  constructor(dir: string, proxyId: string, logger: Logger) {
    makeCacheDirectory(dir)
    this.#dir = dir
    this.#proxyId = proxyId
    this.#logger = logger
    // File names use a hash, because a proxy id may contain characters that a file name cannot.
    this.#stem = createHash('sha256').update(proxyId).digest('hex').slice(0, 32)
    this.#revision = this.#revisionOnDisk()
  }

  get snapshotFile(): string {
    return resolve(this.#path('snapshot'))
  }

  /** Writes the snapshot before it returns. It survives a power cut only after `settle`. */
  saveResources(resources: ReadonlyMap<string, Resource>, revision: number): void {
    const isWritten = this.#writeRevision('snapshot', revision, encodeSnapshot(revision, this.#head(), resources.values()))
    this.#saved = isWritten ? { resources, revision, since: revision, changed: new Set() } : undefined
    this.#unsaved = isWritten ? undefined : { resources, revision, retryAtMs: performance.now() + retryMs }
    this.#equivalent = isWritten ? undefined : this.#revisionWithAccessOf(resources)
    // Delete a previous snapshot that may allow what is denied by now.
    const isOutdated = !isWritten && this.#equivalent === undefined
    this.problem = isOutdated ? this.#discard('snapshot') : undefined
    if (isOutdated) this.#discard('endpoints')
    this.#mergeAtMs = Infinity
    // The directory may have been emptied.
    if (isWritten && this.#identity && !existsSync(this.#path('leaf'))) this.saveLeaf(this.#identity)
  }

  /** Like `saveResources`, but if only endpoints have changed in a large snapshot, it writes just those, to a second file. */
  saveChanges(resources: ReadonlyMap<string, Resource>, revision: number): void {
    if (!this.#saveEndpoints(resources, revision)) this.saveResources(resources, revision)
  }

  /**
   * Syncs the snapshot, or its deletion, to disk. Call this before confirming a change. `agentRevision` returns the agent's latest
   * revision.
   */
  async settle(agentRevision: () => number): Promise<CacheState> {
    const path = this.#path('snapshot')
    // Another process may have written a snapshot since this one deleted the file.
    if (this.#unsaved) this.saveResources(this.#unsaved.resources, this.#unsaved.revision)
    if (this.problem !== undefined) return 'stale'
    const [onDisk, needed] = [revisionOfFile(path), this.#saved?.since ?? Infinity]
    try {
      await syncFileState(path)
    } catch (error) {
      this.problem = messageOf(error)
      // A second sync may succeed without writing anything, so the file must be written again.
      this.#unsaved ??= this.#saved && { ...this.#saved, retryAtMs: Infinity }
      return 'stale'
    }
    if (onDisk === undefined || onDisk === this.#equivalent) return 'current'
    // A revision that the agent has not reached may be from before a restore of its data.
    return onDisk >= needed && onDisk <= agentRevision() ? 'current' : 'pending'
  }

  /**
   * Retries failed writes. Saves the snapshot again if the file has an older one, as another process may write, or one that
   * the agent has lost. Also merges the changed endpoints when that is due. Call this only while the agent confirms the saved snapshot.
   */
  repair(): void {
    if (this.#identity && this.#failing.has('leaf')) this.saveLeaf(this.#identity)
    if (this.#unsaved && performance.now() >= this.#unsaved.retryAtMs) this.saveResources(this.#unsaved.resources, this.#unsaved.revision)
    const saved = this.#saved
    if (!saved) return
    const isLost = performance.now() - (this.#behindSinceMs ?? Infinity) >= catchUpMs
    if (isLost) this.#revision = Infinity
    if (isLost || (revisionOfFile(this.#path('snapshot')) ?? Infinity) < saved.since) this.saveResources(saved.resources, saved.revision)
    else if (performance.now() >= this.#mergeAtMs) this.merge()
  }

  /** Moves the changed endpoints into the snapshot's file, unless another process has saved something newer or deleted the cache. */
  merge(): void {
    const saved = this.#saved
    if (saved?.changed.size && existsSync(this.#path('snapshot')) && this.#revisionOnDisk() <= saved.revision)
      this.saveResources(saved.resources, saved.revision)
  }

  #revisionWithAccessOf(resources: ReadonlyMap<string, Resource>): number | undefined {
    const revision = revisionOfFile(this.#path('snapshot'))
    const stored = this.loadResources()
    return stored && hasSameAccess(stored.resources, resources) ? revision : undefined
  }

  #revisionOnDisk(): number {
    return Math.max(revisionOfFile(this.#path('snapshot')) ?? 0, revisionOfFile(this.#path('endpoints')) ?? 0)
  }

  /** Replaces a file unless it has a later revision. Returns false if the write fails. */
  #writeRevision(what: 'snapshot' | 'endpoints', revision: number, bytes: Buffer): boolean {
    // The agent's revision goes back when its data is replaced.
    const isRewound = revision < this.#revision
    const isLater = (file: string) => !isRewound && (revisionOfFile(this.#path(file)) ?? 0) > revision
    const commit = (replace: () => void) => {
      if (isLater(what)) return void (this.#behindSinceMs ??= performance.now())
      replace()
      this.#behindSinceMs = undefined
      if (what === 'snapshot' && !isLater('endpoints')) this.#discard('endpoints')
    }
    this.#revision = revision
    return this.#write(what, bytes, replace => withBriefLock(join(this.#dir, `${this.#stem}.lock`), () => commit(replace)))
  }

  /** Returns false if the whole snapshot must be written. */
  #saveEndpoints(resources: ReadonlyMap<string, Resource>, revision: number): boolean {
    const saved = this.#saved
    if (this.#unsaved) return false
    if (!saved || resources.size <= smallSnapshotResources || revision < saved.revision || this.#behindSinceMs !== undefined) return false
    const keys = changedResources(saved.resources, resources)
    if (keys.some(key => resources.get(key)?.kind !== 'endpoints' || !saved.resources.has(key))) return false
    const changed = new Set([...saved.changed, ...keys])
    if (changed.size > resources.size * maxChangedFraction || !existsSync(this.#path('snapshot'))) return false
    this.#saved = { ...saved, resources, revision, changed }
    this.#mergeAtMs = Math.min(this.#mergeAtMs, performance.now() + mergeAfterMs)
    const endpoints = Array.from(changed, key => resources.get(key)!)
    return this.#writeRevision('endpoints', revision, encodeSnapshot(revision, { ...this.#head(), since: saved.since }, endpoints))
  }

  #head(): object {
    return { proxyId: this.#proxyId, by: ownBuild, savedAtMs: Date.now() }
  }

  saveLeaf(identity: ProxyIdentity): void {
    const { certPem, keyPem } = (this.#identity = identity)
    this.#write('leaf', withChecksum(JSON.stringify({ certPem, keyPem })))
  }

  saveClock(clock: SavedClock): void {
    this.#write('clock', withChecksum(JSON.stringify(clock)))
  }

  loadClock(): SavedClock | undefined {
    return this.#read('clock', text => SavedClock.parse(JSON.parse(text)))
  }

  /** Returns false if the write fails. */
  saveQuotas(levels: QuotaLevels): boolean {
    return this.#write('quotas', withChecksum(JSON.stringify(levels)))
  }

  loadQuotas(): QuotaLevels | undefined {
    return this.#read('quotas', text => QuotaLevels.parse(JSON.parse(text)))
  }

  /** The last snapshot. Undefined if there is none or it cannot be read. */
  loadResources(): SavedResources | undefined {
    return this.#read('snapshot', text => {
      const saved = SavedSet.parse(JSON.parse(text))
      if (saved.proxyId !== this.#proxyId) return undefined
      const resources = new Map<string, Resource>()
      const later = this.#read('endpoints', json => SavedEndpoints.parse(JSON.parse(json)))
      const update = later?.by === saved.by && later.since <= saved.revision && saved.revision <= later.revision ? later : undefined
      for (const each of [...saved.resources, ...(update?.resources ?? [])]) {
        const resource = decodeResource(each)
        if (resource === undefined) continue
        // If another release of isthmus saved the resource, change its version string so that the agent's copy replaces it. This release
        // may read fields that the other one dropped.
        if (saved.by !== ownBuild) resource.version = `${resource.version} by ${saved.by}`
        resources.set(resourceKey(resource), resource)
      }
      const { revision, savedAtMs } = update ?? saved
      return { resources, revision, savedAtMs }
    })
  }

  loadLeaf(): ProxyIdentity | undefined {
    return this.#read('leaf', text => {
      const { certPem, keyPem } = SavedLeaf.parse(JSON.parse(text))
      return identityOf(certPem, createPrivateKey(keyPem))
    })
  }

  delete(): void {
    this.#saved = this.#unsaved = this.#identity = undefined
    try {
      for (const what of ['snapshot', 'endpoints', 'leaf', 'clock', 'quotas']) rmSync(this.#path(what), { force: true })
    } catch (error) {
      this.#logger.warn({ error: messageOf(error) }, 'cannot delete the cached key of a removed proxy')
    }
  }

  #path(what: string): string {
    return join(this.#dir, `${this.#stem}.${what}.json`)
  }

  #write(what: string, bytes: Buffer, commit?: ReplaceOptions['commit']): boolean {
    try {
      replaceFile(this.#path(what), bytes, 0o600, { isSecret: true, durable: false, commit })
      this.#failing.delete(what)
      return true
    } catch (error) {
      if (!this.#failing.has(what)) this.#logger.warn({ what, error: messageOf(error) }, 'cannot write to the cache directory; retrying')
      this.#failing.add(what)
      return false
    }
  }

  /** Deletes a file. Returns the error if it may still exist. */
  #discard(what: string): string | undefined {
    try {
      if (statSync(this.#path(what), { throwIfNoEntry: false })) unlinkSync(this.#path(what))
      return undefined
    } catch (error) {
      return (error as NodeJS.ErrnoException).code === 'ENOENT' ? undefined : messageOf(error)
    }
  }

  #read<T>(what: string, parse: (text: string) => T | undefined): T | undefined {
    try {
      return parse(verifiedText(readFileSync(this.#path(what))))
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== 'ENOENT')
        this.#logger.warn({ what, path: this.#path(what) }, 'cannot read the cache; ignoring it')
      return undefined
    }
  }
}

export interface CachedProxy {
  proxyId: string
  /** The service of a sidecar; empty for a gateway. */
  serviceId: string
  /** Where a sidecar listens for its callers. */
  listen: { address: string; port: number }
  trustDomain: string
}

/** Lists the proxies with a saved snapshot in a cache directory, newest first. Used to start without the agent. */
export function cachedProxies(dir: string): CachedProxy[] {
  const names = statSync(dir, { throwIfNoEntry: false })?.isDirectory()
    ? readdirSync(dir).filter(name => name.endsWith('.snapshot.json'))
    : []
  const kept = names.flatMap(name => {
    try {
      const { proxyId, savedAtMs, resources } = SavedSet.parse(JSON.parse(verifiedText(readFileSync(join(dir, name)))))
      const self = resources.map(decodeResource).find(each => each?.kind === 'self')
      if (self?.kind !== 'self' || !self.value) return []
      const { serviceId, listen, trustDomain } = self.value
      return [{ savedAtMs, proxy: { proxyId, serviceId, listen, trustDomain } }]
    } catch {
      // Skip an unreadable file. The error is reported when that proxy loads it.
      return []
    }
  })
  return kept.sort((a, b) => b.savedAtMs - a.savedAtMs).map(each => each.proxy)
}
