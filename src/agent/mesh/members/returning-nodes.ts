/**
 * Readmits the nodes that a restored server does not know because they joined after the backup. Their certificate is from the server's CA,
 * and the connection proves that they have its key. Removed nodes are remembered for as long as their certificate may be valid, and have to
 * join again.
 */
import type { X509Certificate } from 'node:crypto'
import type { Clock } from '../../../lib/clock.ts'
import type { Logger } from '../../../lib/log.ts'
import { actingAs } from '../../lib/actor.ts'
import { readIssuance } from '../../identity/ca/ca-records.ts'
import { putRecord, unchanged } from '../../state/catalog/commit.ts'
import { readGeneration } from '../../state/catalog/generation.ts'
import { keys } from '../../state/catalog/keys.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import type { Op, Store } from '../../state/store/store.ts'
import { Member, putMember, type MemberTable } from './members.ts'
import { keyDigestOf } from './proofs.ts'

export interface ReturningNodesOptions {
  store: Store
  tables: Tables
  members: MemberTable
  clock: Clock
  logger: Logger
}

/** Number of recent removals that are remembered regardless of the clock, which may be ahead. */
const maxSpared = 100
const removed = 'the node was removed from the cluster; its agent has to join again'

export class ReturningNodes {
  readonly #options: ReturningNodesOptions

  constructor(options: ReturningNodesOptions) {
    this.#options = options
  }

  /** Why a node with a valid certificate may not connect; undefined if it may. */
  problemOf(id: string, certificate: X509Certificate): string | undefined | Promise<string | undefined> {
    return this.#options.members.get(id) ? undefined : this.#admit(id, certificate)
  }

  async #admit(id: string, certificate: X509Certificate): Promise<string | undefined> {
    const { store, tables, members, clock, logger } = this.#options
    // The node may have just joined through another server.
    await tables.catchUp()
    if (members.get(id)) return undefined
    if ((await readGeneration(store)) === 0) return removed
    const keyDigest = keyDigestOf(certificate.publicKey)
    if (members.withKey(keyDigest)) return removed
    // The credential that admitted the node is unknown here, and may have been limited to one name. So allow only the name in the
    // certificate.
    const onlyName = nameIn(certificate)
    const nowMs = clock.nowMs()
    const member = Member.parse({ id, onlyName, keyDigest, joinedAt: nowMs, changedAt: nowMs })
    const { ok, revision } = await actingAs({ operation: 'rejoin', name: `node ${onlyName || id}` }, () =>
      store.txn({
        compare: [unchanged(keys.member(id), undefined), unchanged(keys.removedNode(id), undefined)],
        ops: putMember(member),
      }),
    )
    await tables.reached(revision)
    if (ok)
      logger.info(
        { id, node: onlyName },
        'admitted a node again that the restored backup does not have: its certificate is of this cluster',
      )
    return ok || members.get(id) ? undefined : removed
  }
}

/** Returns the writes that record the removal of a node, and delete old records of removals whose certificates have expired. */
export async function removalOps(store: Store, id: string, nowMs: number): Promise<Op[]> {
  const [{ issuance }, { entries }] = await Promise.all([readIssuance(store), store.list(keys.removedNode(''))])
  const untilMs = Math.max(nowMs, ...Object.values(issuance.neededUntilMs))
  const isOver = (value: Uint8Array) => (JSON.parse(Buffer.from(value).toString()) as { untilMs: number }).untilMs < nowMs
  const old = entries.toSorted((a, b) => b.modRevision - a.modRevision).slice(maxSpared)
  const over = old.filter(({ key, value }) => key !== keys.removedNode(id) && isOver(value)).slice(0, 100)
  return [putRecord(keys.removedNode(id), { untilMs }), ...over.map(({ key }): Op => ({ op: 'delete', key }))]
}

/** Returns the node name in a certificate. It is empty if the name has a dot, because certificates omit such names. */
function nameIn({ subjectAltName = '' }: X509Certificate): string {
  const names = subjectAltName.split(', ').flatMap(each => (each.startsWith('DNS:') ? each.slice(4) : []))
  return names.find(each => each !== 'localhost') ?? ''
}
