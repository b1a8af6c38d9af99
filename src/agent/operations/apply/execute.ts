/** Runs the steps of a plan through the agent's API. A step that fails holds up only those that need it. */
import { MeshError, messageOf } from '../../../lib/errors.ts'
import { parseAppUrl } from '../../../mesh/catalog/app-url.ts'
import { hostService } from '../../../mesh/catalog/single-host.ts'
import { type Applied, partsOfShareKey, shareKey } from '../../../mesh/apply/applied-files.ts'
import { recordedCallers } from '../../../mesh/apply/open-items.ts'
import { diffLine } from '../../../mesh/sharing/differences.ts'
import { denialPath, importEditPath, openItemsPath, shareBatchPath } from '../../../wire/sharing/apply.ts'
import { appsPath, portsPath } from '../../../wire/sharing/apps.ts'
import { type ShareResult, sharesPath } from '../../../wire/sharing/shares.ts'
import type { Method, RequestOf } from '../../../wire/api/api.ts'
import type { Claims } from '../../../wire/views/audit.ts'
import type { OpenRecord } from './applied-record.ts'
import { type ShareStep, batchesOf } from './batches.ts'
import type { ImportItem } from './listed-items.ts'
import type { OwnApi } from './own-api.ts'
import { type ShareAction, type Step, recordIntent, recordSuccess } from './steps.ts'

type Opening = Step & { kind: 'share' | 'import' }
type RequestTo<M extends Method, Path extends string> = Path extends unknown ? [method: M, path: Path, body: RequestOf<M, Path>] : never
type Request =
  | RequestTo<'PUT', typeof sharesPath | typeof appsPath | typeof portsPath | typeof importEditPath>
  | RequestTo<'DELETE', typeof sharesPath | typeof appsPath | typeof portsPath | typeof denialPath>

export class Execution {
  readonly diff = new Set<string>()
  readonly warnings = new Set<string>()
  readonly failures: string[] = []
  readonly waiting: string[] = []
  /** The files that have an item which is not applied. */
  readonly unfinishedFiles = new Set<string>()
  /** How far the servers' clock is ahead of this host's. A wrong clock here must not extend a share. */
  clockOffsetMs = 0
  readonly #api: OwnApi
  readonly #record: OpenRecord
  readonly #isDryRun: boolean
  readonly #done = new Set<Step>()
  /** The lines of `diff` that add a denial, by the key of the share. */
  readonly #denials = new Map<string, string>()

  constructor(api: OwnApi, record: OpenRecord, isDryRun: boolean) {
    this.#api = api
    this.#record = record
    this.#isDryRun = isDryRun
  }

  /** Collects the failures instead of throwing them. Steps that `signal` prevents count as unfinished. */
  async run(steps: readonly Step[], signal: AbortSignal): Promise<void> {
    for (const batch of this.#isDryRun ? steps.map((step): [Step] => [step]) : batchesOf(steps)) {
      if (batch.length > 1 && !signal.aborted && this.#mayRun(batch[0]) && (await this.#openTogether(batch as ShareStep[]))) continue
      for (const step of batch) if (!signal.aborted && this.#mayRun(step)) await this.#perform(step).catch(error => this.#fail(step, error))
    }
    for (const step of steps) if (!this.#done.has(step)) this.unfinishedFiles.add(step.file)
  }

  #mayRun({ needs }: Step): boolean {
    return needs.every(each => this.#done.has(each))
  }

  #fail(step: Step, error: unknown): void {
    const url = step.kind === 'share' && !step.isOpen ? step.app?.fields.URL : undefined
    if (url && error instanceof MeshError && error.reason === 'dns')
      this.waiting.push(`${step.subject} is not shared yet, because ${parseAppUrl(url).host} has no address.`)
    else this.failures.push(`${step.subject} is not applied: ${messageOf(error)}`)
  }

  async #perform(step: Step): Promise<void> {
    const { applied } = this.#record
    const isOpening = step.kind === 'share' || step.kind === 'import'
    const result = await (isOpening ? this.#open(step) : this.#record.renew().then(() => this.#call(step)))
    // A withdrawal stays in the record, and is repeated, until it is enforced.
    if (!isOpening) demandEnforced(result)
    recordSuccess(applied, step)
    if (result?.ReplacesTerms) demandEnforced(result)
    this.#done.add(step)
  }

  /**
   * Opens and records the shares in one transaction, so that a crash leaves none of them looking revoked. Returns false if the request has
   * failed. One share can cause that, so the caller must then run the steps one by one.
   */
  async #openTogether(steps: readonly ShareStep[]): Promise<boolean> {
    const items = steps.map(each => each.item)
    const [Services, Callers] = [[...new Set(items.map(each => each.app))], [...new Set(items.map(each => each.caller))]]
    const request = { ...shareFields(steps[0]!, Date.now()), Services, Callers }
    const files = items.map(({ app: service, caller, file }) => ({ service, caller, file }))
    const result = await this.#record
      .saveWith(
        applied => steps.forEach(step => recordSuccess(applied, step)),
        record => this.#api('PUT', shareBatchPath, { record, request, files }, claimsOf(steps[0]!)),
      )
      .catch(() => undefined)
    if (!result) return false
    this.#collect(result)
    for (const step of steps)
      try {
        if (result.ReplacesTerms) demandEnforced(result)
        this.#done.add(step)
      } catch (error) {
        this.#fail(step, error)
      }
    return true
  }

  /** Saves what the step will open, and removes that from the record again if it has certainly stayed closed. */
  async #open(step: Opening): Promise<ShareResult | undefined> {
    const { applied } = this.#record
    const undo =
      step.kind === 'share' ? restorer(applied, ['shares'], step.item.key) : restorer(applied, ['ports', 'imports'], step.item.target)
    recordIntent(applied, step)
    try {
      await this.#record.save()
      return await this.#call(step)
    } catch (error) {
      const isRefused = error instanceof MeshError && error.code !== 'unavailable'
      if (isRefused || !(await this.#hasOpened(step).catch(() => true))) undo()
      throw error
    }
  }

  async #hasOpened(step: Opening): Promise<boolean> {
    const open = await this.#api('GET', openItemsPath)
    if (step.kind === 'import')
      return recordedCallers(this.#record.applied, open, step.item.target).closed.every(
        each => each !== hostService && !step.callers.includes(each),
      )
    const share = open.shares[step.item.key]
    return share?.isOpen === true && step.members.every(each => share.members.includes(each))
  }

  async #call(step: Step): Promise<ShareResult | undefined> {
    if (step.kind === 'remove-app' && (!step.isRegistered || this.#isDryRun)) return undefined
    const [method, path, body] = requestOf(step, this.#isDryRun, Date.now() + this.clockOffsetMs)
    const result = await this.#api(method, path, { ...body, dryRun: this.#isDryRun }, claimsOf(step)).catch((error: unknown) => {
      // The agent refuses to remove an app with shares that no file has listed.
      if (step.kind !== 'remove-app') throw error
      this.warnings.add(messageOf(error))
    })
    if (!result) return undefined
    if (step.kind === 'remove-denial') this.diff.delete(this.#denials.get(step.key) ?? '')
    this.#collect(result)
    return result
  }

  #collect({ Diff, Changes, Warnings, Access }: ShareResult): void {
    for (const each of Changes)
      if (each.Kind === 'service-intentions' && each.Action === 'add' && each.IsDenial)
        this.#denials.set(shareKey(each.Name, `${each.Caller}@${each.Peer}`), diffLine(each))
    for (const line of Diff) this.diff.add(line)
    const doubts = [...(Access?.Unconfirmed ?? []), ...(Access?.Open ?? [])].map(each => `${each.Text} ${each.Advice}`)
    if (Diff.length > 0) for (const text of [...Warnings, ...doubts]) this.warnings.add(text)
  }
}

function claimsOf(step: Step): Claims {
  if (step.kind !== 'share') return { claimedFile: step.file }
  // A new app is added in the step of its first share, which another file may list.
  return { claimedFile: step.isOpen ? step.file : step.item.file, claimedLifetime: step.item.ttl }
}

/** Returns a function that resets an item in these parts of the record to its present state. */
function restorer(applied: Applied, parts: ('shares' | 'ports' | 'imports')[], key: string): () => void {
  const former = parts.map(part => [applied[part] as Record<string, unknown>, applied[part][key]] as const)
  return () => {
    for (const [items, value] of former)
      if (value === undefined) delete items[key]
      else items[key] = value
  }
}

function demandEnforced(result: ShareResult | undefined): void {
  if (result?.Access?.IsEnforced !== false) return
  const [cause] = [...result.Access.Unconfirmed, ...result.Access.Open]
  throw new Error(`it is stored, but calls may still pass${cause ? `: ${cause.Text} ${cause.Advice}` : '.'}`)
}

function requestOf(step: Step, isDryRun: boolean, nowMs: number): Request {
  const { app = '', caller = '', peer = '' } = 'key' in step ? partsOfShareKey(step.key) : {}
  switch (step.kind) {
    case 'share': {
      // In a dry run, the further shares of a new app must bring its protocol along.
      const [first] = step.needs
      return shareRequest(step, step.app ?? (isDryRun && first?.kind === 'share' ? first.app : undefined), nowMs)
    }
    case 'unshare':
      return ['DELETE', sharesPath, { Services: [app], Callers: [caller] }]
    case 'unshare-member':
      return ['DELETE', sharesPath, { Services: [step.member], Peers: [peer] }]
    case 'remove-denial':
      return ['DELETE', denialPath, { service: app, caller }]
    case 'remove-app':
      return ['DELETE', appsPath, { Name: step.name }]
    case 'import':
      return importRequest(step.item, step.callers, step.item.terms.origins)
    case 'clear-origins':
      return importRequest(step.item, [], [])
    case 'unimport':
      return ['PUT', importEditPath, { target: step.target, ...step.edit }]
    case 'close-port': {
      const [service = '', Peer] = step.target.split('@')
      return ['DELETE', portsPath, { Peer, Services: [service] }]
    }
  }
}

function shareFields({ item, isOpen, expiry, members }: ShareAction, nowMs: number) {
  const { paths, methods, except = [], limits } = item.terms
  const Limits = {
    RequestsPerSecond: limits.requestsPerSecond ?? 0,
    RequestsMaxBurst: limits.requestsMaxBurst ?? 0,
    MaxConcurrentRequests: limits.maxConcurrentRequests ?? 0,
  }
  const TTL = typeof expiry === 'string' ? item.ttl : `${Math.max(1000, Date.parse(expiry.at) - nowMs)}ms`
  const mode = expiry === 'as stored' ? { ReplaceRequests: true } : { Replace: true, TTL }
  return { Paths: paths, Methods: methods, Except: except, Limits, Members: members, MustBeActive: isOpen, ...mode }
}

function shareRequest(action: ShareAction, app: ShareAction['app'], nowMs: number): Request {
  const { item } = action
  const share = { Callers: [item.caller], ...shareFields(action, nowMs) }
  if (app?.fields.URL) return ['PUT', appsPath, { ...share, ...app.fields, Name: item.app, MayBeDown: true }]
  return ['PUT', sharesPath, { ...share, Services: [item.app], HostHeader: app?.fields.HostHeader, ForwardCerts: app?.fields.ForwardCerts }]
}

function importRequest({ target, terms: { listen, hosts, isForAllPeers } }: ImportItem, callers: string[], origins: string[]): Request {
  if (!listen) return ['PUT', importEditPath, { target, isForAllPeers, add: { callers, hosts }, origins }]
  const [Service, Peer] = target.split('@')
  return [
    'PUT',
    portsPath,
    { Service, Peer, Listen: listen, Callers: callers, Hosts: hosts, AllowedOrigins: origins, KeepsImportedOrigins: true },
  ]
}
