/**
 * Decides whether a node may use a name. A certificate authorizes only the node's own records, but the catalog is keyed by name, so taking
 * a name would give access to the records of its holder.
 */
import { MeshError } from '../../../lib/errors.ts'
import { livenessId } from '../../state/catalog/liveness-check.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'

/**
 * Returns why the node `id` may not use `name`; undefined if it may. The name of a lost node is free, and its new holder replaces the
 * catalog's records under that name.
 */
export function nameProblem(tables: Pick<Tables, 'node' | 'checkOf'>, name: string, id: string | undefined): string | undefined {
  const holder = tables.node(name).value
  if (!holder || holder.id === id) return undefined
  const health = tables.checkOf(name, livenessId)?.status
  if (health === 'critical') return undefined
  if (health === undefined) {
    return `the catalog has a node ${holder.node} (${holder.address}) that was registered over the API; set another node_name, or remove that node with PUT /v1/catalog/deregister`
  }
  return `Node name ${name} is reserved by node ${holder.id} with name ${holder.node} (${holder.address}); set another node_name, or stop that node`
}

/** Rejects empty and unprintable names. As for servers, a name that is not valid in DNS is accepted. */
export function checkName(name: string): void {
  if (name.trim() === '') throw new MeshError('bad-request', 'the agent has no name; set node_name there')
  if (!isText(name)) throw new MeshError('bad-request', 'the name of the agent has unprintable characters; set another node_name there')
}

/** False if the name has control characters or lone surrogates, because a record with such a name could not be looked up. */
export function isText(name: string): boolean {
  return !/[\p{Cc}\p{Surrogate}]/u.test(name)
}
