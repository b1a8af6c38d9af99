/** Describes the exports to one peer or partition. A proxy compares the old and new value to tell a revoked export from a changed route. */
import * as z from 'zod'

export const ConsumerExports = z.object({
  /** Exported names in lower case, which may include `*`. A sidecar gets only digests, because these are the names of other services. */
  names: z.array(z.string()).readonly(),
  /** For a sidecar: the exported names whose routes lead to its service. If absent, any exported name may lead there. */
  via: z.array(z.string()).readonly().optional(),
  /** Digests of the CA roots of a peer. */
  roots: z.array(z.string()).optional(),
})
export type ConsumerExports = z.infer<typeof ConsumerExports>

/** True if no name or root that a caller may have used is removed. Additions revoke nothing. */
export function keepsExports({ names, via = names, roots = [] }: ConsumerExports, now: ConsumerExports | undefined): boolean {
  if (now === undefined) return false
  const exported = new Set(now.names)
  return (exported.has('*') || via.every(name => exported.has(name))) && roots.every(root => now.roots?.includes(root))
}
