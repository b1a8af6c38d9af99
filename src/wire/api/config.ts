/** The requests and responses of the routes for config entries and discovery chains. */
import type { History } from '../../mesh/apply/history.ts'
import type { RevocationRow } from '../sharing/revocations.ts'
import * as z from 'zod'
import type { ConfigEntryKind, configEntryKinds } from '../../mesh/config/config-entry.ts'
import type { Wire } from '../../lib/wire-form.ts'
import type { ChainAnswer } from '../../mesh/routing/discovery-chain.ts'
import type { AccessReport } from '../sharing/access-report.ts'
import type { WhatIfAnswer } from '../views/ui-views.ts'
import type { RecordJson, EmptyJson } from './json.ts'

export const WhatIfRequest = z.object({
  write: z.array(z.record(z.string(), z.unknown())).default([]),
  delete: z.array(z.object({ kind: z.string(), name: z.string() })).default([]),
  /** The imports whose revocations `import` will lift, if it is to store these entries. */
  lifts: z
    .array(z.object({ service: z.string(), peer: z.string(), caller: z.string() }))
    .max(50)
    .default([]),
})

export const writeAllLimits = { entries: 10_000, bytes: 16 * 1024 * 1024 } as const

export const WriteAllRequest = z.object({
  entries: z.array(z.record(z.string(), z.unknown())).default([]),
  dryRun: z.boolean().default(false),
  /** Also deletes the stored entries that the request lacks. */
  prune: z.boolean().default(false),
  /** Writes nothing unless the `ModifyIndex` of each entry is the stored one. An entry without it must be new. */
  cas: z.boolean().default(false),
})

export interface EntryResult {
  Kind: string
  Name: string
  Action: 'create' | 'update' | 'delete' | 'none'
  /** The removed and added fields, as lines that begin with `-` or `+`. */
  Diff: string[]
  Warnings: string[]
}

export interface WriteAllResult {
  Partition: string
  /** The entries of the request in its order, followed by the other entries that the change concerns. */
  Entries: EntryResult[]
  /** The entries that the request lacks, and that `Prune` does not delete. `IsDrift` is true for a route that no other writer owns. */
  Kept: { Kind: string; Name: string; Reason: string; IsDrift: boolean }[]
  /** The number of transactions; 0 if nothing changes. */
  Steps: number
  Warnings: string[]
  Access?: AccessReport | undefined
  /** The words of the commands in the warnings (lib/text/advice.ts). */
  Commands?: string[][] | undefined
}

type Encoded<Kind extends ConfigEntryKind> = RecordJson<(typeof configEntryKinds)[Kind]>
type OrNull<Json, Key extends keyof Json> = Omit<Json, Key> & { [Each in Key]: NonNullable<Json[Each]> | null }
type HttpRule = NonNullable<Encoded<'http-route'>['Rules']>[number]

/** The entries in which config-entry-json.ts writes null for a missing list. */
interface WithNulls {
  'service-router': OrNull<Encoded<'service-router'>, 'Routes'>
  'http-route': Omit<Encoded<'http-route'>, 'Rules'> & { Rules: OrNull<HttpRule, 'Matches' | 'Services'>[] | null }
}

export type EntryJson<Kind extends ConfigEntryKind = ConfigEntryKind> = Kind extends keyof WithNulls ? WithNulls[Kind] : Encoded<Kind>

export interface ConfigApi {
  'PUT /v1/config': { request: object; response: boolean }
  'GET /v1/config/*': { response: EntryJson | EntryJson[] }
  'DELETE /v1/config/*': { response: boolean | EmptyJson }
  'GET /v1/discovery-chain/*': { response: Wire<typeof ChainAnswer> }
  'POST /v1/discovery-chain/*': { response: Wire<typeof ChainAnswer> }
  'PUT /v1/isthmus/config': { request: typeof WriteAllRequest; response: WriteAllResult }
  'GET /v1/internal/isthmus/revocations': { response: History[] }
  'GET /v1/isthmus/revocations': { response: RevocationRow[] }
  'POST /v1/isthmus/whatif': { request: typeof WhatIfRequest; response: WhatIfAnswer }
}

/** The cases of `/v1/config/*`: its path names a kind, or a kind and an entry. */
export type ConfigApiByKind = { [Kind in ConfigEntryKind as `GET /v1/config/${Kind}`]: { response: EntryJson<Kind>[] } } & {
  [Kind in ConfigEntryKind as `GET /v1/config/${Kind}/:name`]: { response: EntryJson<Kind> }
} & {
  'GET /v1/config/:kind': { response: EntryJson[] }
  'GET /v1/config/:kind/:name': { response: EntryJson }
  'DELETE /v1/config/:kind/:name': ConfigApi['DELETE /v1/config/*']
}
