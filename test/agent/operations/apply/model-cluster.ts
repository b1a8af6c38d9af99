/** A cluster in memory, with the routes that `apply` calls. It can refuse a request, or stop answering before or after one. */
import type { OwnApi } from '../../../../src/agent/operations/apply/own-api.ts'
import { parseDuration } from '../../../../src/lib/duration.ts'
import { MeshError } from '../../../../src/lib/errors.ts'
import { Applied, partsOfShareKey } from '../../../../src/mesh/apply/applied-files.ts'
import { type HistoryEvent, afterEvent, emptyHistory, restoredHistory } from '../../../../src/mesh/apply/history.ts'
import { type OpenItems, importHistory, shareHistory } from '../../../../src/mesh/apply/open-items.ts'
import type { Claims } from '../../../../src/wire/views/audit.ts'

type Fault = 'none' | 'crash' | 'crash after' | 'refusal'
// oxlint-disable-next-line typescript/no-explicit-any
type Body = Record<string, any>

/** Who closes a caller. `config` stands for `config write` and for earlier servers, which leave no history. */
export type Closer = 'file' | 'command' | 'config'

type Open = OpenItems & Required<Pick<OpenItems, 'histories'>>

export interface Backup {
  open: Open
  records: Record<string, Applied>
}

export class ModelCluster {
  open: Open
  /** By host. */
  records: Record<string, Applied> = { host: Applied.parse({}) }
  hadFault = false
  /** How far the servers' clock is ahead of the hosts'. */
  clockOffsetMs = 0
  #fault: { kind: Fault; after: number } = { kind: 'none', after: 0 }
  #changes: string[] = []

  constructor(names: string[]) {
    const peers = names.map(name => ({ name, isKubernetes: false }))
    this.open = { peers, apps: [], shares: {}, imports: {}, allPeers: {}, ports: {}, histories: {} }
  }

  get record(): Applied {
    return this.records['host']!
  }

  fail(kind: Fault, after: number): void {
    this.#fault = { kind, after }
  }

  /** Ends a fault and the leases, and returns the changes since the last call. */
  restart(): string[] {
    this.fail('none', 0)
    for (const record of Object.values(this.records)) record.leaseEndMs = 0
    return this.#changes.splice(0)
  }

  backup(): Backup {
    return structuredClone({ open: this.open, records: this.records })
  }

  restore(backup: Backup): void {
    const { open, records } = structuredClone(backup)
    for (const [id, present] of Object.entries(this.open.histories)) open.histories[id] = restoredHistory(present, open.histories[id])
    Object.assign(this, { open, records })
  }

  /** Describes an open share or import; undefined for a closed one. */
  stateOf(key: string): string | undefined {
    const [share, callers = []] = [this.open.shares[key], this.open.imports[key]?.callers]
    if (share?.isOpen) return JSON.stringify([share.terms!.paths, share.expiresAt !== undefined])
    return callers.length > 0 ? JSON.stringify([callers.toSorted(), key in this.open.ports]) : undefined
  }

  share(key: string, { Paths: paths = [], TTL, Replace, MustBeActive }: Body, { claimedFile, claimedLifetime: ttl }: Claims = {}): void {
    const former = this.open.shares[key]
    if (MustBeActive && !former?.isOpen) throw new MeshError('bad-request', 'the share has ended')
    const expiresAt = Replace ? TTL && new Date(Date.now() + this.clockOffsetMs + parseDuration(TTL)!).toISOString() : former?.expiresAt
    this.open.shares[key] = { isOpen: true, isDenied: false, terms: { paths, methods: [], limits: {} }, members: [], expiresAt }
    const subject = { id: shareHistory(this.open, key).id, caller: partsOfShareKey(key).callerName }
    if (!former?.isOpen) this.#remember({ kind: 'opened', ...subject, isByFile: Boolean(claimedFile) })
    if (ttl && expiresAt && expiresAt !== former?.expiresAt) this.#remember({ kind: 'expiry', ...subject, ttl, at: expiresAt })
  }

  /** An expired share leaves its row, and a revoked one does not. */
  unshare(key: string, closer: Closer, isExpiry = false): void {
    const { shares } = this.open
    const { isOpen, expiresAt } = shares[key] ?? {}
    if (isExpiry) shares[key]!.isOpen = false
    else delete shares[key]
    if (!isOpen) return
    const { id } = shareHistory(this.open, key)
    const others = Object.keys(shares).filter(each => shares[each]!.isOpen && shareHistory(this.open, each).id === id)
    const stillOpen = others.map(each => partsOfShareKey(each).callerName)
    this.#closed({ id, caller: partsOfShareKey(key).callerName, expiresAt, stillOpen }, closer)
  }

  editImport(target: string, { add = [], remove = [] }: { add?: string[]; remove?: string[] }, closer: Closer): void {
    const { open } = this
    const before = open.imports[target]?.callers ?? []
    const callers = [...new Set([...before, ...add])].filter(each => !remove.includes(each))
    open.imports[target] = { name: 'db', callers }
    if (!callers.includes('host')) delete open.ports[target]
    const { id } = importHistory(open, target)
    for (const caller of before.filter(each => !callers.includes(each))) this.#closed({ id, caller, stillOpen: callers }, closer)
    for (const caller of callers.filter(each => !before.includes(each)))
      this.#remember({ kind: 'opened', id, caller, isByFile: closer === 'file' })
  }

  /** Returns the API of a host's agent. */
  apiOf(node: string): OwnApi {
    return (async (method: string, path: string, body: Body = {}, claims: Claims = {}) => {
      const { kind } = this.#fault
      const left = this.#fault.after--
      const isDown = kind.startsWith('crash') && left <= 0
      this.hadFault ||= kind !== 'none' && left <= 0
      if (isDown && (kind === 'crash' || left < 0)) throw new Error('crashed')
      if (kind === 'refusal' && left === 0) throw new MeshError('bad-request', 'refused')
      const result = this.#serve(node, `${method} ${path.split('/').at(-1)}`, JSON.parse(JSON.stringify(body)), claims)
      if (isDown) throw new Error('crashed')
      return JSON.parse(JSON.stringify(result))
    }) as OwnApi
  }

  #closed(closed: { id: string; caller: string; expiresAt?: string | undefined; stillOpen: string[] }, closer: Closer): void {
    if (closer !== 'config') this.#remember({ kind: closer === 'file' ? 'withdrawn' : 'ended', ...closed })
  }

  #remember(event: HistoryEvent): void {
    const { histories } = this.open
    histories[event.id] = afterEvent(histories[event.id] ?? emptyHistory(event.id), event)
  }

  #serve(node: string, route: string, body: Body, claims: Claims): unknown {
    const { open } = this
    if (route === 'GET applied') return Object.entries(this.records).map(([host, applied]) => ({ node: host, applied, index: 1 }))
    if (route === 'GET open') return { ...open, nowMs: Date.now() + this.clockOffsetMs }
    if (route === 'PUT applied') return ((this.records[node] = Applied.parse(body['applied'])), 1)
    this.#changes.push(`${route} ${JSON.stringify(body)}`)
    if (route === 'PUT shares' && body['record']) {
      this.records[node] = Applied.parse(body['record'].applied)
      for (const caller of body['request'].Callers) this.share(`api ${caller}`, body['request'], claims)
      return { index: 1, result: { Diff: [route], Changes: [], Warnings: [] } }
    }
    const target: string = body['target'] ?? `db@${body['Peer']}`
    const elsewhere = <Item extends { node: string }>(items: Item[] = []) => items.filter(each => each.node !== node)
    if (route === 'PUT apps') open.apps = [...elsewhere(open.apps), { name: 'api', node, url: body['URL'] }]
    if (route === 'PUT apps' || route === 'PUT shares') this.share(`api ${body['Callers'][0]}`, body, claims)
    else if (route === 'PUT history') for (const event of body['events'] as HistoryEvent[]) this.#remember(event)
    else if (route === 'DELETE shares') this.unshare(`api ${body['Callers'][0]}`, 'file')
    else if (route === 'DELETE apps') open.apps = elsewhere(open.apps)
    else if (route === 'PUT import') this.editImport(target, { add: body['add']?.callers, remove: body['remove']?.callers }, 'file')
    else if (route === 'DELETE ports') this.editImport(target, { remove: ['host'] }, 'file')
    else if (route === 'PUT ports') {
      this.editImport(target, { add: ['host', ...body['Callers']] }, 'file')
      open.ports[target] = [...elsewhere(open.ports[target]), { node, listen: '127.0.0.1:20000', origins: [] }]
    } else throw new Error(`the model has no route ${route}`)
    return { Diff: [route], Changes: [], Warnings: [] }
  }
}
