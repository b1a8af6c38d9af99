/** Warns when the agent leaves services out of the snapshot, because the token of this proxy may not read them. */
import type { Logger } from '../../lib/log.ts'
import type { Self } from '../../mesh/snapshot/snapshot.ts'

export function warnOfMissingRules({ missingRules }: Self, before: Self | undefined, logger: Logger): void {
  if (missingRules === undefined || missingRules === before?.missingRules) return
  logger.warn(
    { rules: missingRules.split('\n') },
    'the token of this proxy may not read all services that it leads to: calls to them, and peerings through them, fail; add these rules to its policy',
  )
}
