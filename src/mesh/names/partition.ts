/**
 * Admin partitions: parts of one cluster with their own catalog, keys, config entries, peerings and tokens. They share the servers and the CA.
 * Records do not contain their partition: it follows from where they are stored.
 */
import * as z from 'zod'

export const Partition = z.object({
  name: z.string().default(''),
  description: z.string().default(''),
  /** Time of the deletion, in RFC 3339. Set while the partition's contents are being deleted. */
  deletedAt: z.string().optional(),
  createIndex: z.number().default(0),
  modifyIndex: z.number().default(0),
})
export type Partition = z.infer<typeof Partition>
