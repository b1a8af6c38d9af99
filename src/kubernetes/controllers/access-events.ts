/** Reports the effect of a custom resource's write on partners, as a Kubernetes event on that resource and in the server's log. */
import { randomUUID } from 'node:crypto'
import type { Scope } from './work-queue.ts'
import type { CommittedChange } from '../../agent/audit/actor.ts'
import { accessDeciding, effectLists, effectsOfChanges } from '../../agent/sharing/effects.ts'
import { sendEvent } from './events.ts'
import { apiGroup, apiVersion } from '../conventions.ts'
import { asResource, notesSource } from '../resources/status.ts'
import { messageOf } from '../../lib/errors.ts'
import type { ResourceKind } from '../resources/kinds.ts'
import { accessLines, shortened } from '../../wire/access-report.ts'

/** Runs a write of config entries for the resource `source` (`NAMESPACE/NAME`). The report follows in the background. */
export async function writeEntries<T>(
  scope: Scope,
  kind: ResourceKind,
  source: string,
  operation: string,
  write: () => Promise<T>,
): Promise<T> {
  const changes: CommittedChange[] = []
  try {
    return await asResource(source, operation, write, changes)
  } finally {
    report(scope, kind, source, changes).catch((error: unknown) =>
      scope.cluster.logger.warn({ resource: source, error: messageOf(error) }, 'cannot report the effect of a resource on partners'),
    )
  }
}

async function report(scope: Scope, kind: ResourceKind, source: string, changes: readonly CommittedChange[]): Promise<void> {
  const lists = effectLists(await effectsOfChanges(accessDeciding(changes), notesSource(scope)))
  const whole = { IsEnforced: true, Confirmed: 0, Unconfirmed: [], Open: [], Omitted: 0, ...lists }
  if (accessLines(whole).length === 0) return
  const { cluster } = scope
  cluster.logger.info(
    { kind: kind.kind, resource: source, effects: accessLines(shortened(whole, 16_000)) },
    'the access of partners has changed',
  )
  const [namespace, name] = source.split('/') as [string, string]
  const uid = cluster.resources.get(kind)!.items.get(source)?.metadata.uid
  await sendEvent(cluster, {
    metadata: { name: `isthmus-access.${randomUUID()}` },
    involvedObject: { apiVersion: `${apiGroup}/${apiVersion}`, kind: kind.kind, namespace, name, uid },
    type: lists.Refused.length + lists.Notes.length > 0 ? 'Warning' : 'Normal',
    reason: 'PartnerAccessChanged',
    message: accessLines(shortened(whole, 900)).join(' '),
  })
}
