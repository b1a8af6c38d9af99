/** Computes the revocations of imports, by comparing the entries before and after a withdrawal. */
import { type Entries, withChanges } from './entry-changes.ts'
import type { Withdrawal } from './unimport.ts'
import type { ImportedServices } from '../config/imported-services.ts'
import { nameKey } from '../names/service-name.ts'
import { revocationsOf } from '../revocation/closed-calls.ts'
import { commonCalls, covers, type Revocation } from '../revocation/revocation.ts'
import type { Revocations } from '../revocation/revocations.ts'
import { WrittenAccess } from './written-access.ts'

interface Versions {
  stored: Entries
  edited: readonly ImportedServices[]
  revocations: Revocations
}

/** Revokes each call that was allowed or lifted, and that the edited entries no longer allow. */
export function revokedImports({ peer, services, callers, hosts }: Withdrawal, { stored, edited, revocations }: Versions): Revocation[] {
  const changes = edited.map(entry => ({ kind: entry.kind, name: entry.name, entry }))
  const [before, after] = [new WrittenAccess(stored), new WrittenAccess(withChanges(stored, changes))]
  const named = (services.length > 0 ? services : ['*']).flatMap(service =>
    (callers ?? (hosts ? [] : ['*'])).map(caller => ({ service: nameKey(service), peer, caller })),
  )
  const lifted = revocations.imports
    .flatMap(each => each.except ?? [])
    .flatMap(each => named.flatMap(calls => commonCalls(each, calls) ?? []))
  const peers =
    peer === '*'
      ? new Set([...before.importedPeers, ...revocations.imports.map(each => each.peer), ...lifted.map(each => each.peer)])
      : [peer]
  const calls = [...peers].flatMap(each => before.importedCalls(each, after.importedCalls(each, [...named, ...lifted])))
  const { open = [], closed = [] } = Object.groupBy(calls, call => {
    if (after.allows(call)) return revocations.closing(call) ? 'unchanged' : 'open'
    return before.allows(call) || lifted.some(each => covers(each, call)) ? 'closed' : 'unchanged'
  })
  return revocationsOf({ closed, open, named })
}
