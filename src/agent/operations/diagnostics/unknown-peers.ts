/** Reports routes, splits, redirects, failovers and groups that name a missing peer. An unused failover target would otherwise go unnoticed. */
import type { Authorizer } from '../../../mesh/acl/authorizer.ts'
import { mayReadEntry } from '../../../mesh/acl/entry-permissions.ts'
import { unknownPeerNotes } from '../../../mesh/validation/unknown-peer-notes.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import type { Found } from './problems.ts'
import { membershipOf } from '../../state/catalog/entries/changed-tables.ts'
import { withoutOwnName } from '../../../mesh/routing/own-name.ts'

export function* unknownPeers(tables: Tables, datacenter: string, by: Authorizer): Generator<Found> {
  if (!by.allows('peering', 'read')) return
  const peers = tables.peerings().value.map(({ name }) => name)
  for (const kind of ['service-router', 'service-splitter', 'service-resolver', 'sameness-group'] as const) {
    for (const entry of tables.configEntries(kind).value.filter(({ name }) => mayReadEntry(by, kind, name))) {
      for (const note of unknownPeerNotes(withoutOwnName(entry, datacenter, membershipOf(tables)), () => peers, datacenter))
        yield { kind: 'peer-unknown', text: `In ${kind}/${entry.name}: ${note}`, advice: 'Correct the entry, or create that peering.' }
    }
  }
}
