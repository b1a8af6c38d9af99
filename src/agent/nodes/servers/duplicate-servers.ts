/**
 * Prevents two servers from being the same node. A second server gets the node id of the first if it has the same name, or a copy of its
 * data_dir. Both servers would write the same records, and count as one in elections.
 */
import { pause } from '../../../lib/time/abort.ts'
import type { Clock } from '../../../lib/clock.ts'
import { MeshError } from '../../../lib/errors.ts'
import { sharedLeaseMs } from '../../state/store/leader-election.ts'
import type { ServerRecord, ServerTable } from './server-table.ts'

const lookEveryMs = 200
/** How long to wait for the other record to disappear. The lease of a killed process expires within this time. */
const timeoutMs = sharedLeaseMs + 2000

/** Resolves when no other server has this server's node id. Throws `conflict` if one still has it after `timeoutMs`. */
export async function awaitOwnPlace(table: Pick<ServerTable, 'get'>, own: ServerRecord, clock: Clock): Promise<void> {
  const untilMs = clock.monotonicMs() + timeoutMs
  for (;;) {
    const other = table.get(own.id)
    // A record with this data_dir, name and address is from a previous process, which has exited because this one holds the lock.
    const isFormer = other?.data === own.data && other.node === own.node && other.address === own.address
    if (!other || isFormer) return
    if (clock.monotonicMs() >= untilMs) {
      const isCopy = other.data === own.data
      throw new MeshError(
        'conflict',
        isCopy
          ? `the server ${other.node} at ${other.address} runs with a copy of this data_dir; start this server with an empty one`
          : `another server runs as ${other.node}, at ${other.address}; set another node_name`,
      )
    }
    await pause(clock, lookEveryMs)
  }
}
