/**
 * Stores who has called each service, so that the call of a nightly job is still known after servers and pods have restarted. A service has one record
 * of limited size, so that its sidecars cannot displace what others have reported. No table reads these records.
 */
import * as z from 'zod'
import type { Clock } from '../../../lib/clock.ts'
import { isSameJson } from '../../../lib/collections/same-json.ts'
import { MeshError } from '../../../lib/errors.ts'
import { KeyedMutex } from '../../../lib/keyed-mutex.ts'
import { dnsAddressMeta, hostService } from '../../../mesh/catalog/single-host.ts'
import type { NamesFault } from '../../../wire/dns/host-names.ts'
import { NamesFaults } from '../../../wire/proxies/observed.ts'
import { putRecord } from '../../state/catalog/commit.ts'
import { keys } from '../../state/catalog/keys.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import type { Entry, Store } from '../../state/store/store.ts'
import { LastCall, withLastCalls } from './last-calls.ts'
import type { Platform } from './platform.ts'

/** `owner` is in the form that kubectl accepts, such as `deployment/web`. */
const Workload = z.object({ namespace: z.string(), owner: z.string() })

const Call = z.object({
  kind: z.literal('call'),
  caller: z.string(),
  hasIntention: z.boolean(),
  /** True if the default policy denied the latest call. */
  isRefused: z.boolean(),
  /** The namespace of the called pod; absent outside Kubernetes. */
  namespace: z.string().optional(),
  lastMs: z.number(),
})

const Plaintext = z.object({
  kind: z.literal('plaintext'),
  to: Workload.extend({ uid: z.string() }),
  port: z.number(),
  /** True if no Kubernetes Service targeted the port. */
  isClosed: z.boolean(),
  /**
   * The calling workload. Absent for nodes and for clients outside the cluster, which share one observation. `isEdge` marks an ingress
   * controller or a scraper.
   */
  from: Workload.extend({ name: z.string(), hasSidecar: z.boolean(), isEdge: z.boolean() }).optional(),
  address: z.string(),
  isRefused: z.boolean(),
  lastMs: z.number(),
})

const LostDrain = z.object({ kind: z.literal('lost-drain'), to: Workload, hasOwnHook: z.boolean(), lastMs: z.number() })

const Observation = z.discriminatedUnion('kind', [Call, Plaintext, LostDrain])
export type Observation = z.infer<typeof Observation>
export type ObservationOf<K extends Observation['kind']> = Extract<Observation, { kind: K }>

/** The stored record of one service, with the latest observation first. */
const ObservedService = z.object({
  service: z.string(),
  observations: z.array(Observation),
  lastCalls: z.array(LastCall).optional(),
  /** Set only for the service `host`: the nodes whose names of `up --dns` fail. */
  brokenNames: z.array(z.object({ node: z.string(), faults: NamesFaults })).optional(),
})
export type ObservedService = z.infer<typeof ObservedService>

export type BrokenNames = NonNullable<ObservedService['brokenNames']>[number]

export const observedLimits = { services: 5000, call: 500, plaintext: 100, 'lost-drain': 10, nameLength: 256 } as const

/**
 * A repeated observation is written no more often than this. `isthmus check` needs a recent time only for failures and plaintext
 * connections.
 */
const refreshMs = { allowedCall: 3_600_000, other: 60_000 } as const
const maxAttempts = 5

export class Observations {
  /** The Kubernetes integration; undefined elsewhere. */
  platform: Platform | undefined
  readonly #store: Store
  readonly #tables: Tables
  readonly #clock: Clock
  readonly #lock = new KeyedMutex()

  constructor(options: { store: Store; tables: Tables; clock: Clock }) {
    this.#store = options.store
    this.#tables = options.tables
    this.#clock = options.clock
  }

  nowMs(): number {
    return this.#clock.nowMs()
  }

  async list(): Promise<ObservedService[]> {
    const { entries } = await this.#store.list(keys.observed(''))
    return entries.flatMap(each => recordOf(each) ?? [])
  }

  /** Resolves when the observations are durable. */
  note(service: string, seen: readonly Observation[]): Promise<void> {
    return this.#update(service, ({ observations: stored }) => {
      const news = seen.filter(each => (each.kind !== 'call' || each.caller.length <= observedLimits.nameLength) && isNews(each, stored))
      return news.length === 0 ? undefined : { observations: merged(news, stored) }
    })
  }

  noteLastCalls(service: string, seen: readonly LastCall[]): Promise<void> {
    return this.#update(service, stored => {
      const lastCalls = withLastCalls(stored.lastCalls ?? [], seen, this.nowMs())
      return lastCalls && { lastCalls }
    })
  }

  async brokenNames(): Promise<BrokenNames[]> {
    const entry = await this.#store.get(keys.observed(hostService))
    return ((entry && recordOf(entry)?.brokenNames) ?? []).filter(({ node }) => this.#hasNames(node))
  }

  noteNames(node: string, faults: NamesFault[]): Promise<void> {
    return this.#update(hostService, ({ brokenNames = [] }) => {
      if (isSameJson(brokenNames.find(each => each.node === node)?.faults ?? [], faults)) return undefined
      const all = [...brokenNames.filter(each => each.node !== node), { node, faults }]
      return { brokenNames: all.filter(each => each.faults.length > 0 && this.#hasNames(each.node)) }
    })
  }

  #hasNames(node: string): boolean {
    return this.#tables.node(node).value?.meta?.[dnsAddressMeta] !== undefined
  }

  /** `edit` returns the fields to replace, or undefined to write nothing. */
  #update(service: string, edit: (stored: ObservedService) => Partial<ObservedService> | undefined): Promise<void> {
    const key = keys.observed(service)
    return this.#lock.run(key, async () => {
      for (let attempt = 0; attempt < maxAttempts; attempt += 1) {
        const entry = await this.#store.get(key)
        const stored = (entry && recordOf(entry)) ?? { service, observations: [] }
        const edited = edit(stored)
        if (!edited) return
        const ops = [putRecord(key, { ...stored, service, ...edited })]
        const { ok } = await this.#store.txn({ compare: [{ key, modRevision: entry?.modRevision ?? 0 }], ops })
        if (ok) return entry ? undefined : this.#prune()
      }
      throw new MeshError('conflict', `other servers keep changing the record of the callers of ${service}; try again`)
    })
  }

  /**
   * When there are more than `observedLimits.services` records, deletes the oldest ones of services that have no sidecar. The records of
   * the other services are bounded by the size of the catalog.
   */
  async #prune(): Promise<void> {
    const { entries } = await this.#store.list(keys.observed(''))
    if (entries.length <= observedLimits.services) return
    const gone = entries.filter(each => this.#tables.connectInstances(recordOf(each)?.service ?? '').value.length === 0)
    const oldest = gone.sort((a, b) => a.modRevision - b.modRevision).slice(0, 10)
    await this.#store.txn({ ops: oldest.map(({ key }) => ({ op: 'delete', key })) })
  }
}

function recordOf({ value }: Entry): ObservedService | undefined {
  return ObservedService.safeParse(JSON.parse(Buffer.from(value).toString())).data
}

/** Observations with the same key replace each other. */
export function observationKey(seen: Observation): string {
  if (seen.kind === 'call') return `call ${seen.caller} ${seen.hasIntention}`
  if (seen.kind === 'lost-drain') return `lost-drain ${seen.to.owner}`
  return `plaintext ${seen.to.owner} ${seen.port} ${seen.from?.namespace} ${seen.from?.owner}`
}

function isNews(seen: Observation, stored: readonly Observation[]): boolean {
  const key = observationKey(seen)
  const known = stored.find(each => observationKey(each) === key)
  if (!known || stateOf(known) !== stateOf(seen)) return true
  return Math.abs(seen.lastMs - known.lastMs) >= (seen.kind === 'call' && !seen.isRefused ? refreshMs.allowedCall : refreshMs.other)
}

function stateOf(seen: Observation): string {
  if (seen.kind === 'call') return `${seen.isRefused} ${seen.namespace}`
  return seen.kind === 'plaintext' ? `${seen.isRefused} ${seen.isClosed} ${seen.from?.hasSidecar}` : ''
}

/** Merges new observations into the stored ones. Refusals have their own limit, so that a port scan does not displace the accepted callers. */
function merged(news: readonly Observation[], stored: readonly Observation[]): Observation[] {
  const known = new Set<string>()
  const counts = new Map<string, number>()
  return [...news.toReversed(), ...stored].filter(each => {
    const [key, group] = [observationKey(each), `${each.kind} ${'isRefused' in each && each.isRefused}`]
    if (known.has(key)) return false
    known.add(key)
    counts.set(group, (counts.get(group) ?? 0) + 1)
    return counts.get(group)! <= observedLimits[each.kind]
  })
}
