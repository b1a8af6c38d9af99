/** Entries whose settings for transparent proxying wait for their next write (mesh/transparent.ts). */
import { shellWord } from '../../lib/shell-word.ts'
import type { Authorizer } from '../../mesh/acl/authorizer.ts'
import { mayReadEntry } from '../../mesh/acl/entry-permissions.ts'
import { configEntryName } from '../../mesh/config/config-entry-check.ts'
import { isDormant } from '../../mesh/transparent.ts'
import type { Tables } from '../catalog/tables.ts'
import type { Found } from './problems.ts'

export function* dormantProblems(tables: Tables, by: Authorizer): Generator<Found> {
  for (const entry of tables.configEntries().value.filter(isDormant)) {
    const name = configEntryName(entry)
    if (!mayReadEntry(by, entry.kind, name)) continue
    yield {
      kind: 'entry-dormant',
      severity: 'warning',
      text: `The settings for transparent proxying in ${entry.kind}/${name} have no effect, because an earlier release stored them.`,
      advice: `Review them, then apply them: isthmus config read --kind ${entry.kind} --name ${shellWord(name)} | isthmus config write -`,
    }
  }
}
