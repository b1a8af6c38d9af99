/** The routes that change the CA's roots on request. */
import * as z from 'zod'
import type { AccessReport } from '../sharing/access-report.ts'

/** POST RotateRequest -> RootChange. */
export const rotatePath = '/v1/isthmus/ca/rotate'
export const RotateRequest = z.object({ dryRun: z.boolean().optional() })

/** POST DropRequest -> RootChange. Previous roots are always dropped. With `active`, the current signing root is dropped, too. */
export const dropRootsPath = '/v1/isthmus/ca/drop-roots'
export const DropRequest = z.object({ active: z.boolean(), dryRun: z.boolean().optional() })

/** POST RotateRequest -> KeyReplacement. Drops all roots, and the secrets of the peerings that this cluster dials. */
export const replaceKeysPath = '/v1/isthmus/ca/replace-keys'

export interface KeyReplacement extends RootChange {
  /** The peers that must send a new invitation. `IsTold` is false if a peer may still accept the former keys. */
  Inviters: { Name: string; IsTold: boolean }[]
}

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
