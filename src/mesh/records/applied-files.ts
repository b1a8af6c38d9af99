/** The record of what the file of `isthmus apply` has listed on a host. */
import * as z from 'zod'

export const appliedPath = '/v1/internal/isthmus/applied'

export const Applied = z.looseObject({
  file: z.string().default(''),
  /** By app: the digest of its address, and the optional keys that the file has set. */
  apps: z.record(z.string(), z.object({ digest: z.string(), keys: z.array(z.string()) })).default({}),
  /** By app: its listed address, also as flags of `isthmus share`. It is not applied while all shares of the app have ended. */
  addresses: z.record(z.string(), z.object({ url: z.string(), flags: z.string() })).default({}),
  /** By app and caller: the terms as flags of `isthmus share`, the `for` with which the expiry was set, and the resulting terms. */
  shares: z.record(z.string(), z.object({ flags: z.string(), ttl: z.string().optional(), stored: z.string().optional() })).default({}),
  /** By `SERVICE@PEER`: the flags of `isthmus import`. */
  ports: z.record(z.string(), z.string()).default({}),
  /** The items that were copied from the records of removed hosts, each as `INDEX KEY`. */
  inherited: z.array(z.string()).optional(),
  failures: z.array(z.string()).default([]),
  /** The items that wait for a partner, or for an app's name to resolve. */
  waiting: z.array(z.string()).default([]),
  leaseEndMs: z.number().default(0),
})
export type Applied = z.infer<typeof Applied>

/** A write succeeds only if `index` is that of the stored record, or 0 while there is none. */
export const AppliedEntry = z.object({ node: z.string().min(1).max(256), applied: Applied, index: z.int().min(0) })
export type AppliedEntry = z.infer<typeof AppliedEntry> & {
  /** Set by the agent if the node has left the catalog. */
  isRemoved?: boolean
}
