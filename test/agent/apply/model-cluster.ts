/** A cluster in memory, with the routes that `apply` calls. It can refuse a request, or stop answering before or after one. */
import type { OwnApi } from '../../../src/agent/apply/own-api.ts'
import { parseDuration } from '../../../src/lib/duration.ts'
import { MeshError } from '../../../src/lib/errors.ts'
import { Applied } from '../../../src/mesh/records/applied-files.ts'
import type { OpenItems } from '../../../src/mesh/records/open-items.ts'

type Fault = 'none' | 'crash' | 'crash after' | 'refusal'
// oxlint-disable-next-line typescript/no-explicit-any
type Body = Record<string, any>

export class ModelCluster {
  readonly open: OpenItems
  record = Applied.parse({})
  hadFault = false
  #fault: { kind: Fault; after: number } = { kind: 'none', after: 0 }
  #changes: string[] = []
  /** Each listed `for` ends a minute later than the last, as if time had passed. */
  #passedMs = 0

  constructor(peers: string[]) {
    this.open = { peers: peers.map(name => ({ name, isKubernetes: false })), apps: [], shares: {}, imports: {}, allPeers: {}, ports: {} }
  }

  fail(kind: Fault, after: number): void {
    this.#fault = { kind, after }
  }

  /** Ends a fault and the lease, and returns the changes since the last call. */
  restart(): string[] {
    this.fail('none', 0)
    this.record.leaseEndMs = 0
    return this.#changes.splice(0)
  }

  /** Describes an open share or import; undefined for a closed one. */
  stateOf(key: string): string | undefined {
    const [share, callers = []] = [this.open.shares[key], this.open.imports[key]?.callers]
    if (share?.isOpen) return JSON.stringify([share.terms!.paths, share.expiresAt !== undefined])
    return callers.length > 0 ? JSON.stringify([callers.toSorted(), key in this.open.ports]) : undefined
  }

  share(key: string, { Paths: paths = [], TTL, Replace, MustBeActive }: Body): void {
    const former = this.open.shares[key]
    if (MustBeActive && !former?.isOpen) throw new MeshError('bad-request', 'the share has ended')
    const expiresAt = TTL && new Date(Date.now() + parseDuration(TTL)! + (TTL === '1h' ? (this.#passedMs += 60_000) : 0)).toISOString()
    const terms = { paths, methods: [], limits: {} }
    this.open.shares[key] = { isOpen: true, isDenied: false, terms, members: [], expiresAt: Replace ? expiresAt : former?.expiresAt }
  }

  /** An expired share leaves its row, and a revoked one does not. */
  revoke(key: string, isExpiry: boolean): void {
    if (isExpiry && this.open.shares[key]) this.open.shares[key].isOpen = false
    else for (const items of [this.open.shares, this.open.imports, this.open.ports]) delete items[key]
  }

  readonly api = (async (method: string, path: string, body: Body = {}) => {
    const { kind } = this.#fault
    const left = this.#fault.after--
    const isDown = kind.startsWith('crash') && left <= 0
    this.hadFault ||= kind !== 'none' && left <= 0
    if (isDown && (kind === 'crash' || left < 0)) throw new Error('crashed')
    if (kind === 'refusal' && left === 0) throw new MeshError('bad-request', 'refused')
    const result = this.#serve(`${method} ${path.split('/').at(-1)}`, JSON.parse(JSON.stringify(body)))
    if (isDown) throw new Error('crashed')
    return JSON.parse(JSON.stringify(result))
  }) as OwnApi

  #serve(route: string, body: Body): unknown {
    const { open } = this
    if (route === 'GET applied') return [{ node: 'host', applied: this.record, index: 1 }]
    if (route === 'GET open') return open
    if (route === 'PUT applied') return ((this.record = Applied.parse(body['applied'])), 1)
    this.#changes.push(`${route} ${JSON.stringify(body)}`)
    const target: string = body['target'] ?? `db@${body['Peer']}`
    const edit = (add: string[] = [], remove: string[] = []) => {
      const callers = [...new Set([...(open.imports[target]?.callers ?? []), ...add])].filter(each => !remove.includes(each))
      open.imports[target] = { name: 'db', callers }
      if (!callers.includes('host')) delete open.ports[target]
    }
    if (route === 'PUT apps') open.apps = [{ name: 'api', node: 'host', url: body['URL'] }]
    if (route === 'PUT apps' || route === 'PUT shares') this.share(`api ${body['Callers'][0]}`, body)
    else if (route === 'DELETE shares') delete open.shares[`api ${body['Callers'][0]}`]
    else if (route === 'DELETE apps') open.apps = []
    else if (route === 'PUT import') edit(body['add']?.callers, body['remove']?.callers)
    else if (route === 'DELETE ports') edit([], ['host'])
    else if (route === 'PUT ports') {
      edit(['host', ...body['Callers']])
      open.ports[target] = [{ node: 'host', listen: '127.0.0.1:20000', origins: [] }]
    } else throw new Error(`the model has no route ${route}`)
    return { Diff: [route], Warnings: [] }
  }
}
