/** Types that the responses of several subjects share. */
import type { Wire } from '../../lib/wire-form.ts'

/** The response `{}`. */
export type EmptyJson = Record<string, never>

export interface InPartition {
  /** Absent in the default partition. */
  Partition?: string
}

/** The JSON of a record that belongs to an admin partition. */
export type RecordJson<Schema> = Wire<Schema> & { Partition?: string }

export interface Indexes {
  CreateIndex: number
  ModifyIndex: number
}

/** The members that Consul adds to some responses in place of headers. */
export interface QueryMeta {
  Index: number
  LastContact: number
  KnownLeader: boolean
  ConsistencyLevel: string
  NotModified: boolean
  Backend: number
  ResultsFilteredByACLs: boolean
}
