/** Shared by the catalog and health endpoints: response headers of a read, and filters by tag and node metadata. */
import type { Reading } from '../../state/catalog/tables/tables.ts'
import { metaHeaders } from './reply.ts'
import type { CommonCall } from './route.ts'

/** Headers of endpoints that report their consistency mode. */
export function readHeaders(
  call: CommonCall,
  reading: Pick<Reading<unknown>, 'index'>,
  options: { cacheable?: boolean } = {},
): Record<string, string> {
  return metaHeaders(reading, { consistency: call.read.consistency, cached: options.cacheable === true && call.read.cached })
}

/** `?tag=`, repeatable: true if all are present, in any case. */
export function hasTags(tags: readonly string[], wanted: readonly string[]): boolean {
  if (wanted.length === 0) return true
  const have = new Set(tags.map(tag => tag.toLowerCase()))
  return wanted.every(tag => have.has(tag.toLowerCase()))
}

/** `?node-meta=key:value`, repeatable: true if all match. */
export function hasNodeMeta(meta: Record<string, string> | null | undefined, wanted: readonly string[]): boolean {
  return wanted.every(pair => {
    const colon = pair.indexOf(':')
    const key = colon === -1 ? pair : pair.slice(0, colon)
    return meta !== null && meta !== undefined && Object.hasOwn(meta, key) && meta[key] === (colon === -1 ? '' : pair.slice(colon + 1))
  })
}
