/** An agent recognizes its node by the node id, so a catalog registration on that node must not remove or replace the id. */
import { MeshError } from '../../../lib/errors.ts'
import { livenessId } from './liveness-check.ts'
import type { Tables } from './tables/tables.ts'

/**
 * Returns the id that a node has after a registration with the id `given`, or with none. Throws if a running agent owns the node under
 * another id.
 */
export function nodeIdAfter(tables: Pick<Tables, 'node' | 'checkOf'>, name: string, given: string | undefined): string | undefined {
  const current = tables.node(name).value
  const health = tables.checkOf(name, livenessId)?.status
  if (!current?.id || health === undefined) return given
  if (!given || given.toLowerCase() === current.id.toLowerCase()) return current.id
  if (health === 'critical') return given
  const problem = `Node name ${name} is reserved by node ${current.id} with name ${current.node} (${current.address})`
  throw new MeshError('invalid', `${problem}; leave ID out, or choose another name`)
}
