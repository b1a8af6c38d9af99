/** The routes that change the CA's roots on request. */
import * as z from 'zod'
import type { AccessReport } from './access-report.ts'

/** POST RotateRequest -> RootChange. */
export const rotatePath = '/v1/isthmus/ca/rotate'
export const RotateRequest = z.object({ dryRun: z.boolean().optional() })

/** POST DropRequest -> RootChange. Previous roots are always dropped. With `active`, the current signing root is dropped, too. */
export const dropRootsPath = '/v1/isthmus/ca/drop-roots'
export const DropRequest = z.object({ active: z.boolean(), dryRun: z.boolean().optional() })

export interface RootChange {
  ActiveRootID: string
  /** The staged root, which becomes active once all peers, hosts and proxies have it. */
  StagedRootID?: string | undefined
  /** Ids of the dropped roots. */
  Dropped: string[]
  /** Set only after a dry run: the peers and hosts that would miss the change. */
  Absent?: string[]
  /** Absent unless the roots have changed. */
  Access?: AccessReport | undefined
}
