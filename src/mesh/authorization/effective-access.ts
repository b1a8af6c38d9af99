/**
 * Answers from config entries which requests the sidecars of a service accept from a caller. It asks the proxy's own compiled rules, so
 * code that needs to know who may call must use it, instead of searching the intentions. Rules are compiled lazily for each origin.
 */
import type { Observed } from '../catalog/kubernetes.ts'
import { expiryMsOf, type IntentionSource, type ServiceIntentions } from '../config/intention-entry.ts'
import { isHttpLike } from '../config/protocol.ts'
import { nameKey } from '../names/service-name.ts'
import { hasExpired } from '../sharing/share-state.ts'
import { names } from '../snapshot/resource-names.ts'
import { compileOrigin, type CallerRule } from './authorize.ts'
import { CalledName, calledSources } from './called-name.ts'
import { sourcesOf } from './intention-sources.ts'

/** The peer or partition of a caller. Neither field is set for a caller in this partition. */
export type Origin = Pick<IntentionSource, 'peer' | 'partition'>

/** The name `*` stands for the origin's callers that no intention names. */
export type Caller = Origin & { name: string }

export interface IntentionEntries {
  intentions: (service: string) => ServiceIntentions | undefined
  protocol: (service: string) => string
}

export interface AccessContext {
  /** The policy for local callers that no intention matches. Default: deny. */
  defaultAction?: 'allow' | 'deny'
  observed?: Observed | undefined
  nowMs?: number
}

export interface Access extends CallerRule {
  reason: 'intention' | 'default' | 'audit' | 'expired'
}

/** Returns the value that compiled sources of this origin have in `peer`; empty for the local partition. */
export function originKey({ peer, partition }: Origin): string {
  return peer || (partition ? names.partitionSource(partition) : '')
}

export function originOfKey(key: string): Origin {
  const prefix = names.partitionSource('')
  return key.startsWith(prefix) ? { partition: key.slice(prefix.length) } : key ? { peer: key } : {}
}

const groups = new WeakMap<readonly IntentionSource[], { byOrigin: Map<string, IntentionSource[]>; isComplete: boolean }>()
/** Most changes concern one peer among many, so a list is searched for the first origins, and indexed only for further ones. */
const maxSearches = 4

/** Returns the sources of an entry for one origin. The entry's list must not be modified afterwards. */
export function sourcesFrom(entry: ServiceIntentions | undefined, origin: Origin): IntentionSource[] {
  if (entry === undefined) return []
  const [{ sources }, key] = [entry, originKey(origin)]
  if (!groups.has(sources)) groups.set(sources, { byOrigin: new Map(), isComplete: false })
  const known = groups.get(sources)!
  if (!known.isComplete && !known.byOrigin.has(key)) {
    known.isComplete = known.byOrigin.size >= maxSearches
    if (known.isComplete) known.byOrigin = Map.groupBy(sources, originKey)
    else
      known.byOrigin.set(
        key,
        sources.filter(each => (each.peer || originKey(each)) === key),
      )
  }
  return known.byOrigin.get(key) ?? []
}

/** The entries must not change while an instance is in use. */
export class EffectiveAccess {
  readonly #entries: IntentionEntries
  readonly #context: AccessContext
  readonly #nowMs: number
  readonly #rules = new Map<string, (caller: string) => CallerRule>()
  readonly #called = new Map<string, CalledName>()

  constructor(entries: IntentionEntries, context: AccessContext = {}) {
    this.#entries = entries
    this.#context = context
    this.#nowMs = context.nowMs ?? Date.now()
  }

  /** Exports and routes are not considered. The service `*` stands for the services without intentions of their own. */
  of(caller: Caller, service: string): Access {
    const key = `${originKey(caller)}/${nameKey(service)}`
    if (!this.#rules.has(key)) this.#rules.set(key, this.#compile(caller, service))
    return this.#withReason(this.#rules.get(key)!(caller.name))
  }

  /** Returns the rule of a called name that also applies where the name is routed to another service (called-name.ts), if there is one. */
  acrossRoutes({ name: caller, peer }: Caller, name: string): Access | undefined {
    if (!peer) return undefined
    const key = `${peer}/${nameKey(name)}`
    if (!this.#called.has(key)) {
      const httpLike = isHttpLike(this.#entries.protocol(name))
      const sources = calledSources(this.#entries.intentions, name, entry => sourcesFrom(entry, { peer }))
      this.#called.set(key, new CalledName(sources, { httpLike }))
    }
    const rule = this.#called.get(key)!.ruleOf(peer, caller)
    return rule && this.#withReason(rule)
  }

  /** Returns the callers of an origin that the intentions for these services can tell apart, with `*` last. */
  callersOf(services: readonly string[], { peer, partition }: Origin): Caller[] {
    const sources = [...services, '*'].flatMap(each => sourcesFrom(this.#entries.intentions(each), { peer, partition }))
    const named = new Set(sources.map(each => each.name).filter(each => each !== '*'))
    return [...named, '*'].map(name => ({ name, peer, partition }))
  }

  #compile(origin: Origin, service: string): (caller: string) => CallerRule {
    const { intentions, protocol } = this.#entries
    const { defaultAction = 'deny', observed } = this.#context
    const entries = (service === '*' ? ['*'] : [service, '*']).flatMap(each => intentions(each) ?? [])
    const sources = entries.flatMap(entry => sourcesOf(entry, sourcesFrom(entry, origin)))
    const isObserved = defaultAction === 'deny' && observed?.namespaces.has(nameKey(service))
    return compileOrigin(sources, originKey(origin), {
      ...(isObserved ? { defaultAction: 'allow', deniedByDefault: observed!.gateways } : { defaultAction }),
      httpLike: service === '*' || isHttpLike(protocol(service)),
    })
  }

  #withReason({ source, requests, isAudited, authorize }: CallerRule): Access {
    const isExpired = source !== undefined && (hasExpired(source) || expiryMsOf(source) <= this.#nowMs)
    const reason = isExpired ? 'expired' : isAudited ? 'audit' : source ? 'intention' : 'default'
    return { source, requests: isExpired ? 'none' : requests, isAudited, authorize, reason }
  }
}
