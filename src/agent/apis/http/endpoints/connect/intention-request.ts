/** Request bodies of /v1/connect/intentions, and the names of source and destination in its parameters. */
import { MeshError } from '../../../../../lib/errors.ts'
import { isObject } from '../../../../../lib/shape.ts'
import type { IntentionSource } from '../../../../../mesh/config/intention-entry.ts'
import type { Query } from '../../request.ts'
import { otherPartition } from '../../../../../mesh/names/partition-name.ts'
import type { IntentionRequest } from '../../../../../wire/api/connect.ts'

/** The source as stored in a config entry. Its precedence is computed when it is written. */
export function sourceOf(request: IntentionRequest, name: string, partition: string | undefined): IntentionSource {
  return {
    name,
    ...(partition && { partition }),
    action: request.action || undefined,
    permissions: request.permissions?.length ? request.permissions : undefined,
    description: request.description || undefined,
    precedence: 0,
    type: request.sourceType || 'consul',
  }
}

export interface IntentionName {
  name: string
  peer: string
  /** Set only if the partition differs from the request's. */
  partition?: string | undefined
}

/** Parses `NAME`, `NAMESPACE/NAME` and `PARTITION/NAMESPACE/NAME`, and for reads `peer:PEER/NAME`. The namespace is ignored. */
export function parseIntentionName(param: string, text: string, own: string, peerAllowed = false): IntentionName {
  const bad = (why: string) => new MeshError('invalid', `${param} ${JSON.stringify(text)} is invalid: ${why}`)
  const parts = text.split('/')
  if (parts[0]!.startsWith('peer:')) {
    if (!peerAllowed) throw bad('cannot specify a peer here')
    if (parts.length !== 2) throw bad('a peer is given as peer:<peer>/<name>')
    return { name: parts[1]!, peer: parts[0]!.slice('peer:'.length) }
  }
  if (parts.length > 3) throw bad("input can contain at most two '/'")
  return { name: parts.at(-1)!, peer: '', partition: otherPartition(partitionIn(text), own) }
}

/** The partition in `PARTITION/NAMESPACE/NAME`, in lower case; undefined for the shorter forms. */
function partitionIn(text: string): string | undefined {
  const parts = text.split('/')
  return (parts.length === 3 && parts[0]!.toLowerCase()) || undefined
}

/**
 * The partition that a request names for its destination, where the intention is stored: in `?destination=`, in the first `?name=` of a match
 * that has one, or as `DestinationPartition` of the parsed body. Undefined if it names none.
 */
export function destinationPartitionOf(query: Pick<Query, 'get' | 'all'>, body: unknown): string | undefined {
  const names = query.get('by') === 'destination' ? query.all('name') : [query.get('destination')]
  const given = Object.entries(isObject(body) ? body : {}).find(([key]) => key.toLowerCase() === 'destinationpartition')?.[1]
  return names.map(partitionIn).find(Boolean) ?? (typeof given === 'string' && given !== '' ? given.toLowerCase() : undefined)
}
