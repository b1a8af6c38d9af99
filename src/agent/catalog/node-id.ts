/** An agent knows its node by the id. So a program that registers on that node must not take the id away. */
import { MeshError } from '../../lib/errors.ts'
import { livenessId } from './liveness-check.ts'
import type { Tables } from './tables.ts'

/** The id that the node has after a program has written it with the id `given`, or with none. Throws if it belongs to a living agent with another. */
export function nodeIdAfter(tables: Pick<Tables, 'node' | 'checkOf'>, name: string, given: string | undefined): string | undefined {
  const current = tables.node(name).value
  const health = tables.checkOf(name, livenessId)?.status
  if (!current?.id || health === undefined) return given
  if (!given || given.toLowerCase() === current.id.toLowerCase()) return current.id
  if (health === 'critical') return given
  const problem = `Node name ${name} is reserved by node ${current.id} with name ${current.node} (${current.address})`
  throw new MeshError('invalid', `${problem}; leave ID out, or choose another name`)
}
