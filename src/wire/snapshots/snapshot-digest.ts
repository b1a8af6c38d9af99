/**
 * Avoids resending a snapshot when a client agent reconnects. The agent sends a digest of the snapshot that it has, and a server with the
 * same snapshot sends only a `sync` line with `isHeld`.
 */
import { createHash } from 'node:crypto'

/** Header of a snapshot request that carries the digest. */
export const heldSnapshotHeader = 'x-isthmus-held-snapshot'

/** `versions` has the version of each resource by its key, in any order. */
export function snapshotDigest(versions: Iterable<readonly [key: string, version: string]>): string {
  const lines = [...versions].map(each => JSON.stringify(each)).sort()
  return createHash('sha256').update(lines.join('\n')).digest('base64url')
}
