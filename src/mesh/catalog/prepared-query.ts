/** Prepared queries: stored queries for instances of a service, with failover targets for when there are none. */
import * as z from 'zod'
import { withMeta } from '../../lib/shape.ts'

const stringMap = z.record(z.string(), z.string()).nullable().default(null)

export const QueryTarget = z.object({
  /** Another admin partition, which has to export the service. */
  partition: z.string().optional(),
  peer: z.string().default(''),
  datacenter: z.string().default(''),
})
export type QueryTarget = z.infer<typeof QueryTarget>

export const PreparedQuery = z.object({
  id: z.string().default(''),
  name: z.string().default(''),
  /** The query is deleted when this session ends. */
  session: z.string().default(''),
  token: z.string().default(''),
  template: z
    .object({ type: z.string().default(''), regexp: z.string().default(''), removeEmptyTags: z.boolean().default(false) })
    .default({ type: '', regexp: '', removeEmptyTags: false }),
  service: z
    .object({
      service: z.string().default(''),
      /** The members of this group replace the local partition and the failover targets. */
      samenessGroup: z.string().default(''),
      failover: z
        .object({
          nearestN: z.number().int().default(0),
          datacenters: z.array(z.string()).nullable().default(null),
          targets: z.array(QueryTarget).nullable().default(null),
        })
        .default({ nearestN: 0, datacenters: null, targets: null }),
      onlyPassing: z.boolean().default(false),
      ignoreCheckIds: withMeta(z.array(z.string()).nullable().default(null), { wire: 'IgnoreCheckIDs' }),
      near: z.string().default(''),
      tags: z.array(z.string()).nullable().default(null),
      nodeMeta: stringMap,
      serviceMeta: stringMap,
      connect: z.boolean().default(false),
      peer: z.string().default(''),
      /** Another admin partition, which has to export the service. */
      partition: z.string().optional(),
    })
    .prefault({}),
  dns: z.object({ ttl: z.string().default('') }).default({ ttl: '' }),
  createIndex: z.number().default(0),
  modifyIndex: z.number().default(0),
})
export type PreparedQuery = z.infer<typeof PreparedQuery>

/** The lookup of a service in a sameness group. A server executes it like a prepared query that names the group. */
export interface GroupLookup {
  group: string
  service: string
  /** Empty for any tag. */
  tag: string
  onlyPassing?: boolean
}
