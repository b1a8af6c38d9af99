/** Reports the effect of a custom resource's write on partners, as a Kubernetes event on that resource and in the server's log. */
import type { ResourceScope } from './enforcement.ts'
import type { Scope } from './work-queue.ts'
import { type AdviceText, plainText } from '../../lib/text/advice.ts'
import { type CommittedChange, refineActor } from '../../agent/lib/actor.ts'
import { accessDeciding, effectLists, effectsOfChanges } from '../../agent/mesh/sharing/effects.ts'
import { sendResourceEvent } from './events.ts'
import { asResource, notesSource } from '../resources/status.ts'
import { messageOf } from '../../lib/errors.ts'
import type { ImportedServices } from '../../mesh/config/imported-services.ts'
import type { ResourceKind } from '../resources/kinds.ts'
import { accessLines, shortened } from '../../wire/sharing/access-report.ts'
import { asEnforced } from '../../agent/mesh/sharing/enforced-changes.ts'

/** Runs a write of config entries for the resource `source` (`NAMESPACE/NAME`). The report follows in the background. */
export async function writeEntries<T>(
  scope: ResourceScope,
  kind: ResourceKind,
  source: string,
  operation: string,
  write: () => Promise<T>,
): Promise<T> {
  const keptClosed: AdviceText[] = []
  const committed: CommittedChange[] = []
  try {
    const noted = () => {
      refineActor({ keptClosed })
      return write()
    }
    return await asResource(source, operation, noted, committed)
  } finally {
    const changes = asEnforced(committed, scope.parts.tables)
    scope.enforcement.written(kind, source, changes)
    report(scope, kind, source, changes, changes.length > 0 ? keptClosed : []).catch((error: unknown) =>
      scope.cluster.logger.warn({ resource: source, error: messageOf(error) }, 'cannot report the effect of a resource on partners'),
    )
  }
}

async function report(
  scope: Scope,
  kind: ResourceKind,
  source: string,
  changes: readonly CommittedChange[],
  keptClosed: readonly AdviceText[],
): Promise<void> {
  const lists = effectLists(await effectsOfChanges(accessDeciding(changes), notesSource(scope)))
  for (const { before } of changes.filter(each => each.kind === 'imported-services' && !each.after))
    lists.Notes.push({
      Text: `every service may call the peer ${(before as ImportedServices).name} again.`,
      Advice: 'To refuse all calls instead, apply an ImportedServices resource without services.',
    })
  lists.Notes.push(...keptClosed.map(note => ({ Text: plainText(note), Advice: '' })))
  const whole = { IsEnforced: true, Confirmed: 0, Unconfirmed: [], Open: [], Omitted: 0, ...lists }
  if (accessLines(whole).length === 0) return
  const { cluster } = scope
  cluster.logger.info(
    { kind: kind.kind, resource: source, effects: accessLines(shortened(whole, 16_000)) },
    'the access of partners has changed',
  )
  await sendResourceEvent(cluster, kind, source, {
    type: lists.Refused.length + lists.Notes.length > 0 ? 'Warning' : 'Normal',
    reason: 'PartnerAccessChanged',
    message: accessLines(shortened(whole, 900)).join(' '),
  })
}
