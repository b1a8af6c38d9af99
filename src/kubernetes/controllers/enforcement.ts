/**
 * Waits in the background until the proxies have confirmed the writes of each custom resource, and gives the result as its Enforced
 * condition. A write is never delayed. A resource whose confirmation a former leader left open is confirmed by all proxies.
 */
import type { CommittedChange } from '../../agent/lib/actor.ts'
import type { Unconfirmed } from '../../agent/mesh/traffic/confirm-change.ts'
import { confirmRestriction } from '../../agent/mesh/traffic/open-restrictions.ts'
import type { ServiceIntentions } from '../../mesh/config/intention-entry.ts'
import { allProxies, hasProxies, proxiesOfChange, unionOf, type Concerned } from '../../agent/mesh/sharing/enforcing-proxies.ts'
import { sharingView } from '../../agent/mesh/sharing/sharing-view.ts'
import { managementAuthorizer } from '../../mesh/acl/authorizer.ts'
import { keyOf, type CustomResource } from '../api/objects.ts'
import type { ResourceKind } from '../resources/kinds.ts'
import { sendResourceEvent } from './events.ts'
import { WorkQueue, type Scope } from './work-queue.ts'

/** The scope of a controller that writes custom resources to the store. */
export interface ResourceScope extends Scope {
  enforcement: Enforcement
}

export interface Outcome {
  status: 'True' | 'False' | 'Unknown'
  reason: string
  message: string
}

interface Write {
  kind: ResourceKind
  /** `NAMESPACE/NAME` */
  source: string
  concerned: Concerned
  outcome: Outcome
  attempts: number
  /** True until a write that may restrict access has been recorded for the proxies that lack it. */
  mayRestrict: boolean
}

const confirmed: Outcome = { status: 'True', reason: 'Confirmed', message: '' }
const pending: Outcome = { status: 'Unknown', reason: 'Confirming', message: '' }
/** Later attempts wait for the queue's periodic pass, because each one asks all affected proxies again. */
const quickAttempts = 10

export class Enforcement {
  readonly #scope: Scope
  readonly #onOutcome: () => void
  readonly #queue: WorkQueue
  readonly #stop = new AbortController()
  readonly #writes = new Map<string, Write>()

  constructor(scope: Scope, onOutcome: () => void) {
    this.#scope = scope
    this.#onOutcome = onOutcome
    this.#queue = new WorkQueue(scope, {
      name: 'confirmations',
      needs: [],
      keys: () => this.#writes.keys(),
      reconcile: id => this.#confirm(id),
    })
    scope.closing.keep(this.#stop, stop => stop.abort())
  }

  written(kind: ResourceKind, source: string, changes: readonly CommittedChange[]): void {
    if (changes.length === 0) return
    const view = sharingView({ tables: this.#scope.parts.tables, datacenter: this.#scope.cluster.agent.config.datacenter })
    this.#await(kind, source, unionOf(changes.map(each => proxiesOfChange(each, view))), changes.some(mayRestrict))
  }

  outcomeOf(kind: ResourceKind, resource: CustomResource): Outcome {
    const write = this.#writes.get(`${kind.kind}/${keyOf(resource)}`)
    const stored = resource.status?.conditions?.find(each => each.type === 'Enforced')
    const isStored = stored?.status === 'True' && stored.observedGeneration === resource.metadata.generation
    return write?.outcome ?? (isStored ? confirmed : this.#await(kind, keyOf(resource), allProxies))
  }

  #await(kind: ResourceKind, source: string, added: Concerned, restricts = false): Outcome {
    const id = `${kind.kind}/${source}`
    const former = this.#writes.get(id)
    const concerned = former && former.outcome.status !== 'True' ? unionOf([former.concerned, added]) : added
    const outcome = hasProxies(concerned) ? pending : confirmed
    this.#writes.set(id, { kind, source, concerned, outcome, attempts: 0, mayRestrict: restricts || former?.mayRestrict === true })
    this.#queue.add(id)
    return outcome
  }

  async #confirm(id: string): Promise<void> {
    const { cluster, parts } = this.#scope
    const write = this.#writes.get(id)
    if (write === undefined) return
    if (write.outcome.status === 'True') {
      if (!cluster.resources.get(write.kind)!.items.has(write.source)) this.#writes.delete(id)
      return
    }
    const restriction = write.mayRestrict ? { name: id } : undefined
    const { unconfirmed } = await confirmRestriction(parts, write.concerned, managementAuthorizer, this.#stop.signal, restriction)
    write.mayRestrict = false
    const message = this.#describe(unconfirmed, write.source.split('/')[0]!)
    const former = write.outcome
    write.outcome = unconfirmed.length > 0 ? { status: 'False', reason: 'NotConfirmed', message } : confirmed
    if (former === pending || former.message !== message) this.#onOutcome()
    if (unconfirmed.length === 0) return
    // A deleted resource has no status, so the event is its only report.
    if (former === pending) await sendResourceEvent(cluster, write.kind, write.source, { type: 'Warning', reason: 'NotConfirmed', message })
    // A proxy that is down or too old will not confirm within seconds.
    if (unconfirmed.some(each => each.lacking !== 'maybe') && ++write.attempts < quickAttempts) throw new Error(message)
  }

  /** A team can read the status and events in its namespace, so they name only the proxies of its own services. */
  #describe(unconfirmed: readonly Unconfirmed[], namespace: string): string {
    const { names, settings } = this.#scope.cluster
    const own = unconfirmed.filter(({ service }) => namespace === settings.namespace || (service && names.owns(service, namespace)))
    const texts = own.map(each => `${each.Text} ${each.Advice}`)
    if (own.length < unconfirmed.length)
      texts.push(
        "A proxy or server outside this namespace has not confirmed the change. Ask the mesh's administrator to run isthmus check.",
      )
    return texts.join(' ').slice(0, 900)
  }
}

/** Only a new export, and new intentions that merely allow, certainly restrict nothing. */
function mayRestrict({ kind, before, after }: CommittedChange): boolean {
  if (before) return true
  if (kind !== 'service-intentions') return kind !== 'exported-services'
  return (after as ServiceIntentions).sources.some(each => each.action !== 'allow' || each.limits)
}
