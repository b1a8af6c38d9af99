/**
 * Follows a restriction from its write until its proxies have confirmed it. Meanwhile it has a record (catalog/open-restrictions.ts), which
 * diagnostics report as a problem, also after the request has ended and after a restart.
 */
import { adviceOf, commandsIn } from '../../../lib/text/advice.ts'
import type { Clock, Timer } from '../../../lib/clock.ts'
import { messageOf } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import { abortAfter } from '../../../lib/time/abort.ts'
import { type Authorizer, managementAuthorizer } from '../../../mesh/acl/authorizer.ts'
import type { OpenRestriction, OpenRestrictions, StoredRestriction } from '../../state/catalog/open-restrictions.ts'
import type { Duty } from '../../nodes/servers/duties.ts'
import { confirmChange, type EnforcingParts, type Unconfirmed } from './confirm-change.ts'
import { isConcerned } from './confirmations.ts'
import { lackingPeers } from './peer-confirmations.ts'

export type RestrictingParts = EnforcingParts & { openRestrictions: OpenRestrictions }

export interface Restriction {
  /** The change in the words of its command, such as `unshare api`. */
  name: string
  /** Set if the mesh gateways alone enforce it, unless one is an Envoy, which keeps its open connections. It lists the changed intentions. */
  masked?: OpenRestriction['masked']
  isIgnored?: (node: string) => boolean
}

/** A restriction is recorded after this time, and not only when the wait is over, so that a crash during the wait does not lose it. */
const promptMs = 500
const reviewEveryMs = 2000

/** Like `confirmChange`, and records the nodes that do not enforce `restriction`. That is undefined if the change restricts nothing. */
export async function confirmRestriction(
  parts: RestrictingParts,
  given: Parameters<typeof confirmChange>[1],
  by: Authorizer,
  signal: AbortSignal,
  restriction: Restriction | undefined,
): ReturnType<typeof confirmChange> {
  if (!restriction) return confirmChange(parts, given, by, signal)
  const { name, masked, isIgnored } = restriction
  const first = await confirmChange(parts, given, by, abortAfter(signal, promptMs), isIgnored)
  const { services, meshGateways, ofImports } = given
  const scopes: Pick<OpenRestriction, 'concerned' | 'masked'>[] =
    masked && !first.envoys.some(each => each.kind === 'mesh-gateway')
      ? [{ concerned: { services: [], meshGateways } }, { concerned: { services, meshGateways: false }, masked }]
      : [{ concerned: { services, meshGateways, ofImports } }]
  const records = scopes.flatMap(scope =>
    first.unconfirmed.flatMap(each =>
      isLacking(each, scope.concerned) ? { node: each.node!, changes: [name], ...scope, ...causeOf(each) } : [],
    ),
  )
  // The change is stored, so the caller needs its report. A failing store is a problem of its own.
  if (records.length > 0) await parts.openRestrictions.add(records).catch(() => {})
  const mayConfirm = first.streams.some(each => each.state === 'pending') || (ofImports && records.length > 0)
  if (!mayConfirm) return first
  const result = await confirmChange(parts, given, by, signal, isIgnored)
  // A proxy that was only slow must not be a problem once the request has succeeded.
  if (records.length > 0) await reviewRestrictions(parts, abortAfter(signal, promptMs)).catch(() => {})
  return result
}

/** Deletes the records of the restrictions that hold. Returns false if there were none to review. */
async function reviewRestrictions(parts: RestrictingParts, signal: AbortSignal, nowMs = Date.now()): Promise<boolean> {
  const { tables, openRestrictions } = parts
  const all = await openRestrictions.list()
  const [evicted, awaited] = [all.filter(each => each.eviction), all.filter(each => !each.eviction)]
  const peers = new Set(evicted.length > 0 ? lackingPeers(tables).map(each => each.peer) : [])
  const isAccepted = ({ node, eviction }: StoredRestriction) =>
    nowMs < eviction!.untilMs &&
    (eviction!.peer ? peers.has(eviction!.peer) : !tables.node(node).value) &&
    tables.caRoots().value.roots.some(root => root.id === eviction!.rootId)
  for (const each of evicted) if (!isAccepted(each)) await openRestrictions.settle(each)
  if (awaited.length === 0) return all.length > 0
  const concerned = {
    services: [...new Set(awaited.flatMap(each => each.concerned.services))],
    meshGateways: awaited.some(each => each.concerned.meshGateways),
    ofImports: awaited.some(each => each.concerned.ofImports),
  }
  const nodes = new Set(awaited.map(each => each.node))
  const { unconfirmed } = await confirmChange(parts, concerned, managementAuthorizer, signal, node => !nodes.has(node))
  const byNode = Map.groupBy(unconfirmed, each => each.node ?? '')
  for (const record of awaited) {
    const lacking = byNode.get(record.node)?.find(each => isLacking(each, record.concerned))
    await openRestrictions.settle(record, lacking && causeOf(lacking))
  }
  return true
}

/** The leader's duty to review the records. No timer runs while there are none. */
export class RestrictionReview implements Duty {
  /** Set once the proxies' streams can be read, which is after the first start of the duty. */
  parts: RestrictingParts | undefined
  readonly #options: { records: OpenRestrictions; clock: Clock; logger: Logger }
  #term: { ending: AbortController; watch: { close(): void }; timer?: Timer | undefined } | undefined

  constructor(options: { records: OpenRestrictions; clock: Clock; logger: Logger }) {
    this.#options = options
  }

  async start(): Promise<void> {
    const { records } = this.#options
    this.#term = { ending: new AbortController(), watch: records.watch(() => this.#schedule()) }
    if ((await records.list()).length > 0) this.#schedule()
  }

  stop(): void {
    this.#term?.watch.close()
    this.#term?.timer?.cancel()
    this.#term?.ending.abort()
    this.#term = undefined
  }

  #schedule(): void {
    const { clock, logger } = this.#options
    const term = this.#term
    if (!term || term.timer) return
    const review = async () => {
      term.timer = undefined
      try {
        if (this.parts && !(await reviewRestrictions(this.parts, term.ending.signal, clock.nowMs()))) return
      } catch (error) {
        logger.debug({ error: messageOf(error) }, 'cannot review the unconfirmed restrictions; retrying')
      }
      this.#schedule()
    }
    term.timer = clock.after(reviewEveryMs, () => void review())
  }
}

function isLacking({ lacking, proxy }: Unconfirmed, concerned: StoredRestriction['concerned']): boolean {
  return lacking !== 'maybe' && (proxy === undefined || isConcerned(concerned)(proxy))
}

const causeOf = (item: Unconfirmed) => ({ text: item.Text, advice: item.Advice, commands: commandsIn(adviceOf(item)) })
