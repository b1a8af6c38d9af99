/** Reads the audit log of one partition. A token sees the history only of the objects that it may read. */
import * as z from 'zod'
import { compareText } from '../../../lib/collections/order.ts'
import { forEachInSlices } from '../../../lib/time/slices.ts'
import { managementAuthorizer, type Authorizer } from '../../../mesh/acl/authorizer.ts'
import { mayReadEntry } from '../../../mesh/acl/entry-permissions.ts'
import { isConfigEntryKind } from '../../../mesh/config/config-entry.ts'
import { isSameName } from '../../../mesh/names/service-name.ts'
import type { AuditRecord } from '../../../wire/views/audit.ts'
import { keys } from '../catalog/keys.ts'
import type { Store } from '../store/store.ts'
import { operationOf } from './operations.ts'

export interface AuditSelection {
  /** An empty `kind` or `name` matches every record. */
  kind: string
  name: string
  afterIndex: number
  /** Maximum number of records. If more match, the newest are returned. */
  limit: number
}

/** Stored records are validated, because they may come from a backup archive. */
const StoredRecord = z.looseObject({
  Time: z.string(),
  Server: z.string(),
  Actor: z.record(z.string(), z.string()),
  Operation: z.string().optional(),
  Action: z.enum(['create', 'update', 'delete']),
  Kind: z.string(),
  Name: z.string(),
})

export class AuditLog {
  readonly #store: Store

  constructor(store: Store) {
    this.#store = store
  }

  /** Returns the matching records that the token may read, oldest first. */
  async read(by: Authorizer, { kind, name, afterIndex, limit }: AuditSelection): Promise<AuditRecord[]> {
    const { entries } = await this.#store.list(keys.audit(''))
    const newestFirst = entries
      .filter(({ createRevision }) => createRevision > afterIndex)
      .map(({ key, value, createRevision }) => ({ ID: key.slice(key.lastIndexOf('/') + 1), Index: createRevision, value }))
      .sort((a, b) => compareText(b.ID, a.ID))
    const found: AuditRecord[] = []
    await forEachInSlices(newestFirst, ({ value, ID, Index }) => {
      const record = found.length < limit && StoredRecord.safeParse(JSON.parse(Buffer.from(value).toString())).data
      if (!record || (kind !== '' && record.Kind !== kind) || (name !== '' && !isSameName(record.Name, name))) return
      // A stored record may have only the request.
      const { Request } = record.Actor
      if (mayRead(by, record)) found.push({ ID, Index, Operation: Request && operationOf(Request), ...record })
    })
    return found.reverse()
  }

  /** All records of a kind, for the server's own use. */
  history(kind: string): Promise<AuditRecord[]> {
    return this.read(managementAuthorizer, { kind, name: '', afterIndex: 0, limit: Infinity })
  }
}

/**
 * Whether the token may read a record. The HTTP route has already required `operator:read` and `acl:read`, which cover the kinds not listed
 * here.
 */
function mayRead(by: Authorizer, { Kind, Name }: Pick<AuditRecord, 'Kind' | 'Name'>): boolean {
  if (isConfigEntryKind(Kind)) return mayReadEntry(by, Kind, Name)
  if (Kind === 'suspension' || Kind === 'drain') return by.allows('mesh', 'read')
  if (Kind === 'node') return by.allows('node', 'read', Name)
  return !Kind.startsWith('peer') || by.allows('peering', 'read')
}
