/**
 * Agentless proxies whose node was removed because they were silent. Such a proxy may only be cut off from the servers, and then keeps
 * serving with its last configuration until its certificate expires. Commands that revoke access list the proxy until then, or until it
 * returns or an operator dismisses it.
 */
import * as z from 'zod'
import type { HealthCheck } from '../../../mesh/catalog/check.ts'
import { putRecord } from '../../state/catalog/commit.ts'
import { keys } from '../../state/catalog/keys.ts'
import type { Op, Store } from '../../state/store/store.ts'

export const LostNode = z.object({
  node: z.string(),
  /** When the node was removed, in wall-clock ms. */
  lostAt: z.number(),
  accessorId: z.string(),
  /** The services of the node's sidecars, and the names of its gateways other than mesh gateways. */
  services: z.array(z.string()),
  meshGateways: z.array(z.string()),
  /** The metadata that identifies a pod. */
  meta: z.record(z.string(), z.string()),
})
export type LostNode = z.infer<typeof LostNode>

const maxSpared = 100

/** Returns the notes of a node's liveness check, which show the accessor of its token. Peers do not receive them. */
export function notesOfAccessor(accessorId: string): string {
  return accessorId && `Registered with the token ${accessorId}`
}

/** Returns the accessor of a liveness check, or an empty string if it is unknown. */
export function accessorOfNode(liveness: HealthCheck | undefined): string {
  return liveness?.accessorId ?? ''
}

export function putLost(lost: LostNode): Op {
  return putRecord(keys.lostNode(lost.node), lost)
}

export class LostProxies {
  readonly #store: Store

  constructor(store: Store) {
    this.#store = store
  }

  /** Lists the nodes lost since `sinceMs`. Also deletes older records, except the `maxSpared` latest ones, because the clock may be wrong. */
  async list(sinceMs = 0): Promise<LostNode[]> {
    const { entries } = await this.#store.list(keys.lostNode(''))
    const all = entries.flatMap(({ value }) => LostNode.safeParse(JSON.parse(Buffer.from(value).toString())).data ?? [])
    const over = all.filter(each => each.lostAt < sinceMs).sort((a, b) => b.lostAt - a.lostAt)
    for (const { node } of over.slice(maxSpared, maxSpared + 100)) this.forget(node).catch(() => {})
    return all.filter(each => each.lostAt >= sinceMs)
  }

  /** Deletes the record of a lost node. Returns false if there is none. */
  async forget(node: string): Promise<boolean> {
    const key = keys.lostNode(node)
    if (!(await this.#store.get(key))) return false
    await this.#store.txn({ ops: [{ op: 'delete', key }] })
    return true
  }
}
