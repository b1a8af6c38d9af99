/**
 * Brings the apps, shares and ports of a host into line with its file, through the agent's operations. Withdrawals come first, and an item
 * that fails does not hold up the others. An item is recorded before it is opened, so an interrupted run leaves none untracked.
 */
import type { AgentClient } from '../../../api-client/client.ts'
import { hasReason, statusOf } from '../../../api-client/errors.ts'
import { groupBy } from '../../../lib/collections/group-by.ts'
import { messageOf } from '../../../lib/errors.ts'
import { isLoopbackHost } from '../../../lib/net/address.ts'
import { UserError } from '../../../lib/user-error.ts'
import { isKubernetesBuild } from '../../../lib/version.ts'
import { parseAppUrl } from '../../../mesh/catalog/app-url.ts'
import { hostService } from '../../../mesh/catalog/single-host.ts'
import { isSameName } from '../../../mesh/names/service-name.ts'
import { hostSource } from '../../../mesh/catalog/source-address.ts'
import type { Applied } from '../../../mesh/records/applied-files.ts'
import { appsPath, portsPath } from '../../../wire/apps.ts'
import { type ShareResult, sharesPath } from '../../../wire/shares.ts'
import { type Status, statusPath } from '../../../wire/status.ts'
import { editEntry } from '../../edit-entry.ts'
import { podCallersNote } from '../share-callers.ts'
import { digest } from '../up/installation.ts'
import { type AccessFile, type ListedApp, type ListedPort, type ListedShare, asFlags, targetOf } from './access-file.ts'
import { type OpenRecord, adoptFromOtherHosts, partsOfShareKey, shareKey, withRecord } from './applied-record.ts'
import { isOpenShare, listedTerms, openAccessOf, problemsOfRecord, type OpenAccess, storedTerms, readOpenAccess } from './file-problems.ts'

export interface ApplyOptions {
  isDryRun?: boolean | undefined
  /** Leaves the items alone that have not changed in the file, unless the last run had a failure. */
  isRetry?: boolean
}

export interface ApplyResult {
  Diff: string[]
  Warnings: string[]
  Failures: string[]
  Waiting: string[]
}

const noLimits = { RequestsPerSecond: 0, RequestsMaxBurst: 0, MaxConcurrentRequests: 0 }

export function reconcile(
  client: AgentClient,
  path: string,
  file: AccessFile,
  options: ApplyOptions = {},
): Promise<ApplyResult & { Outages: string[] }> {
  return withRecord(client, options.isDryRun ?? false, async record => {
    const status = await client.json<Status>('GET', statusPath)
    const result = await new Reconciliation(client, record, status, options).run(path, file)
    const callers = new Set(file.apps.flatMap(app => app.shares.map(each => each.caller)))
    for (const { Name, Version } of status.Partners)
      if (isKubernetesBuild(Version) && callers.has(`${hostService}@${Name}`)) result.Warnings.push(podCallersNote(Name))
    return { ...result, Outages: outagesOf(file, status) }
  })
}

/** Describes the listed apps that were down before this run. An app is probed only when its entry changes, so no step reports them. */
function outagesOf({ apps }: AccessFile, { Problems }: Status): string[] {
  const outages = Problems.filter(each => each.Severity === 'critical' && apps.some(app => isSameName(app.name, each.Service)))
  return outages.map(each => `${each.Text} ${each.Advice}`)
}

class Reconciliation {
  readonly #client: AgentClient
  readonly #record: OpenRecord
  readonly #options: ApplyOptions
  readonly #open: OpenAccess
  /** The addresses of this host's apps. */
  readonly #urls: Map<string, string>
  readonly #diff = new Set<string>()
  readonly #warnings = new Set<string>()
  readonly #failures: string[] = []
  readonly #waiting: string[] = []
  /** The shares whose terms this run has stored. */
  readonly #stored = new Set<string>()
  /** The apps of which a share could not be withdrawn. */
  readonly #stuck = new Set<string>()

  constructor(client: AgentClient, record: OpenRecord, status: Status, options: ApplyOptions) {
    this.#client = client
    this.#record = record
    // An item is recorded before it is applied, so one that has failed may look unchanged.
    this.#options = record.applied.failures.length > 0 ? { ...options, isRetry: false } : options
    this.#open = openAccessOf(status)
    this.#urls = new Map(status.Apps!.filter(each => each.Node === record.node).map(each => [each.Name, each.URL]))
  }

  async run(path: string, file: AccessFile): Promise<ApplyResult> {
    const { applied } = this.#record
    applied.file = path
    applied.addresses = Object.fromEntries(file.apps.map(each => [each.name, { url: each.address.URL, flags: each.flags }]))
    const shareKeys = file.apps.flatMap(app => app.shares.map(each => shareKey(app.name, each.caller)))
    adoptFromOtherHosts(this.#record, shareKeys, file.ports.map(targetOf))
    const ended = this.#endedItems(file)
    Object.assign(applied.shares, ended.shares)
    Object.assign(applied.ports, ended.ports)
    const formerKeys = Object.keys(applied.shares).filter(key => isOpenShare(this.#open, key))
    await this.#withdraw(file)
    for (const app of file.apps) {
      if (app.warning) this.#warnings.add(`${app.name} is shared as HTTP. ${app.warning}`)
      const shares = app.shares.filter(each => !ended.shares[shareKey(app.name, each.caller)])
      const withdrawn = formerKeys.filter(key => key.startsWith(shareKey(app.name, '')) && !(key in applied.shares))
      await this.#attempt(`The app ${app.name}`, async () => {
        await this.#shareApp({ ...app, shares })
        for (const key of withdrawn) await this.#leaveToWildcard(key)
      })
    }
    for (const port of file.ports.filter(each => !ended.ports[targetOf(each)]))
      await this.#attempt(`The port for ${targetOf(port)}`, () => this.#openPort(port))
    const open = await readOpenAccess(this.#client)
    Object.assign(applied, { failures: this.#failures, waiting: this.#waiting })
    for (const { Text, Advice } of problemsOfRecord({ ...applied, ...ended }, open)) this.#warnings.add(`${Text} ${Advice}`)
    return { Diff: [...this.#diff], Warnings: [...this.#warnings], Failures: this.#failures, Waiting: this.#waiting }
  }

  /** Finds the listed items that were revoked or have expired. Naming another caller of a revoked partner does not make a share new. */
  #endedItems({ apps, ports }: AccessFile): Pick<Applied, 'shares' | 'ports'> {
    const { applied } = this.#record
    const pairOf = (key: string) => key.replace(/ .*@/, ' ')
    const recorded = groupBy(Object.keys(applied.shares), pairOf)
    const isClosed = (key: string) => !isOpenShare(this.#open, key)
    const hasEnded = (key: string) =>
      isClosed(key) && (key in applied.shares || this.#open.shares.has(key) || recorded.get(pairOf(key))?.every(isClosed))
    const shares = apps.flatMap(app => app.shares.map(each => [shareKey(app.name, each.caller), recordOf(each)] as const))
    const closed = ports.filter(each => targetOf(each) in applied.ports && !this.#open.ports.has(targetOf(each)))
    return {
      shares: Object.fromEntries(shares.filter(([key]) => hasEnded(key))),
      ports: Object.fromEntries(closed.map(each => [targetOf(each), portFlags(each)])),
    }
  }

  async #withdraw({ apps, ports }: AccessFile): Promise<void> {
    const { applied } = this.#record
    const listed = new Set([
      ...apps.flatMap(app => [app.name, ...app.shares.map(each => shareKey(app.name, each.caller))]),
      ...ports.map(targetOf),
    ])
    const unlisted = (items: object) => Object.keys(items).filter(key => !listed.has(key))
    // Wildcards sort first. A caller that is withdrawn while one covers it gets a denial.
    for (const key of unlisted(applied.shares).sort()) {
      const { app, caller } = partsOfShareKey(key)
      await this.#attempt(`The withdrawal of ${app} from ${caller}`, async () => {
        demandEnforced(await this.#call('DELETE', sharesPath, { Services: [app], Callers: [caller] }))
        delete applied.shares[key]
      })
      if (key in applied.shares) this.#stuck.add(app)
    }
    for (const target of unlisted(applied.ports))
      await this.#attempt(`The withdrawal of the port for ${target}`, async () => {
        const [service, Peer] = target.split('@')
        demandEnforced(await this.#call('DELETE', portsPath, { Peer, Services: [service] }))
        delete applied.ports[target]
      })
    for (const Name of this.#options.isDryRun ? [] : unlisted(applied.apps).filter(each => !this.#stuck.has(each))) {
      // The agent refuses to remove an app with shares that the file has never listed.
      if (this.#urls.has(Name)) await this.#call('DELETE', appsPath, { Name }).catch(error => this.#warnings.add(messageOf(error)))
      delete applied.apps[Name]
    }
  }

  async #shareApp({ name, address, shares: listed }: ListedApp): Promise<void> {
    const { applied } = this.#record
    const shares = listed.filter(({ caller }) => this.#hasPeer(caller.split('@')[1]!, `The share of ${name}`))
    const isChanged = (share: ListedShare) => applied.shares[shareKey(name, share.caller)]?.flags !== share.flags
    const former = Object.hasOwn(applied.apps, name) ? applied.apps[name] : undefined
    const wanted = { digest: digest(JSON.stringify(address)), keys: Object.entries(address).flatMap(([key, value]) => (value ? key : [])) }
    let first: ListedShare | undefined
    if (shares.length > 0 && (former?.digest !== wanted.digest || this.#urls.get(name) !== address.URL)) {
      // The address changes in one transaction with one share. Another one would meet the new app on its former terms.
      const edited = shares.filter(each => {
        const key = shareKey(name, each.caller)
        return isOpenShare(this.#open, key) && (isChanged(each) || applied.shares[key]?.stored !== storedTerms(this.#open.shares.get(key)))
      })
      const moves = this.#urls.has(name) && (former !== undefined || this.#urls.get(name) !== address.URL)
      if (moves && (edited.length > 1 || this.#stuck.has(name)))
        throw new UserError('its address cannot change together with several of its shares. Change the shares first, and then the address.')
      first = edited[0] ?? shares[0]!
      try {
        await this.#share(name, first, appsPath, { Name: name, ...withResets(address, former?.keys ?? []), MayBeDown: true })
      } catch (error) {
        if (!hasReason(error, 'dns') || this.#urls.has(name)) throw error
        return void this.#waiting.push(`The app ${name} is not shared yet, because ${parseAppUrl(address.URL).host} has no address.`)
      }
      applied.apps[name] = wanted
    }
    // In a dry run, the further shares of a new app must bring its protocol along.
    const [path, fields] =
      first && this.#options.isDryRun ? [appsPath, { Name: name, ...address, MayBeDown: true }] : [sharesPath, { Services: [name] }]
    for (const share of shares.filter(each => each !== first && (isChanged(each) || !this.#options.isRetry)))
      await this.#attempt(`The share of ${name} with ${share.caller}`, () => this.#share(name, share, path, fields))
  }

  async #share(app: string, share: ListedShare, path: string, fields: object): Promise<void> {
    const { shares } = this.#record.applied
    const { caller, terms } = share
    const key = shareKey(app, caller)
    const isOpen = isOpenShare(this.#open, key)
    // `for` counts from the moment at which it was first applied, so that a restart extends nothing.
    const keepsExpiry = terms.TTL !== undefined && shares[key]?.ttl === terms.TTL && this.#open.shares.get(key)?.ExpiresAt
    const mode = keepsExpiry ? { ReplaceRequests: true, TTL: undefined, Limits: { ...noLimits, ...terms.Limits } } : { Replace: true }
    const isNew = !(key in shares)
    shares[key] ??= { flags: share.flags }
    const body = { ...fields, Callers: [caller], ...terms, ...mode, MustBeActive: isOpen }
    const result = await this.#call('PUT', path, body, isNew).catch(async (error: unknown) => {
      if (isNew && (isRefusal(error) || !isOpenShare(await readOpenAccess(this.#client), key))) delete shares[key]
      throw error
    })
    shares[key] = recordOf(share)
    this.#stored.add(key)
    if (result.ReplacesTerms) demandEnforced(result)
  }

  /** Removes the denial that the withdrawal of a caller has left, once a listed wildcard for its partner has its terms. */
  async #leaveToWildcard(key: string): Promise<void> {
    const { app, caller, peer } = partsOfShareKey(key)
    if (!this.#stored.has(shareKey(app, `*@${peer}`))) return
    this.#diff.delete(`+ service-intentions/${app}: ${caller} (denied)`)
    type Entry = { Sources: { Name: string; Peer?: string; Action?: string }[] }
    await editEntry<Entry>(this.#client, 'service-intentions', app, ({ Sources = [] }) => {
      const kept = Sources.filter(each => `${each.Name}@${each.Peer}` !== caller || each.Action !== 'deny')
      return kept.length === Sources.length || this.#options.isDryRun ? undefined : { Sources: kept }
    })
  }

  async #openPort(port: ListedPort): Promise<void> {
    const { ports } = this.#record.applied
    const [target, flags] = [targetOf(port), portFlags(port)]
    const former = ports[target]
    if ((former === flags && this.#options.isRetry) || !this.#hasPeer(port.Peer, `The port for ${target}`)) return
    ports[target] ??= flags
    try {
      // The file lists only the port's own origins. The operation adds origins, so the former ones are removed first.
      const body = { ...port, KeepsImportedOrigins: true }
      if (former !== flags && port.AllowedOrigins.length > 0) await this.#call('PUT', portsPath, { ...body, AllowedOrigins: [] }, true)
      await this.#call('PUT', portsPath, body, former === undefined)
      ports[target] = flags
    } catch (error) {
      if (former === undefined && !(await readOpenAccess(this.#client)).ports.has(target)) delete ports[target]
      throw error
    }
  }

  #hasPeer(peer: string, item: string): boolean {
    if (!this.#open.peers.has(peer)) this.#waiting.push(`${item} waits, because there is no partner ${peer}.`)
    return this.#open.peers.has(peer)
  }

  async #call(method: string, path: string, body: object, savesFirst = false): Promise<ShareResult> {
    await (savesFirst ? this.#record.save() : this.#record.renew())
    const result = await this.#client.json<ShareResult>(method, path, { body: { ...body, DryRun: this.#options.isDryRun } })
    const { Diff, Warnings, Access } = result
    for (const line of Diff) this.#diff.add(line)
    const doubts = [...(Access?.Unconfirmed ?? []), ...(Access?.Open ?? [])].map(each => `${each.Text} ${each.Advice}`)
    if (Diff.length > 0) for (const text of [...Warnings, ...doubts]) this.#warnings.add(text)
    return result
  }

  async #attempt(item: string, work: () => Promise<void>): Promise<void> {
    await work().catch((error: unknown) => this.#failures.push(`${item} is not applied: ${messageOf(error)}`))
  }
}

const isRefusal = (error: unknown) => (statusOf(error) ?? 500) < 500

function demandEnforced({ Access }: ShareResult): void {
  if (Access?.IsEnforced !== false) return
  const [cause] = [...Access.Unconfirmed, ...Access.Open]
  throw new UserError(`it is stored, but calls may still pass${cause ? `: ${cause.Text} ${cause.Advice}` : '.'}`)
}

/** The operation keeps an omitted setting, so one that has left the file is set to its default. */
function withResets(address: ListedApp['address'], formerKeys: readonly string[]): ListedApp['address'] {
  const { site = '', host } = parseAppUrl(address.URL)
  return {
    ...address,
    ServerName: address.ServerName ?? (formerKeys.includes('ServerName') ? '' : undefined),
    HostHeader: address.HostHeader ?? (formerKeys.includes('HostHeader') ? site : undefined),
    ForwardCerts: address.ForwardCerts ?? (formerKeys.includes('ForwardCerts') ? false : undefined),
    SourceAddress: address.SourceAddress ?? (formerKeys.includes('SourceAddress') && isLoopbackHost(host) ? hostSource : undefined),
  }
}

function recordOf({ flags, terms }: ListedShare): Applied['shares'][string] {
  return { flags, ttl: terms.TTL, stored: listedTerms(terms) }
}

function portFlags({ Listen, AllowedOrigins }: ListedPort): string {
  return asFlags({ listen: Listen, 'allow-origin': AllowedOrigins })
}
