/**
 * Converts the spec of a custom resource to a config entry. A spec has the fields of its entry, except for those that follow from the
 * metadata.
 */
import * as z from 'zod'
import { MeshError } from '../../lib/errors.ts'
import { isObject } from '../../lib/shape.ts'
import { parseConfigEntry, type ConfigEntry, type ConfigEntryKind } from '../../mesh/config/config-entry.ts'
import type { CustomResource } from '../api/objects.ts'

export const Destination = z.strictObject({ name: z.string().min(1) })

/** `spec.peer` of an ImportedServices resource. Default: the name of the resource. */
const ImportedPeer = z.string().min(1).optional()

const secret = z.strictObject({
  name: z.string().regex(/^[a-z0-9][a-z0-9.-]*$/),
  key: z.string().default('data'),
  backend: z.enum(['kubernetes']).optional(),
})
export const PeeringSpec = z.strictObject({ peer: z.strictObject({ secret }) })

/** Fields of an entry that a spec must not set, in any spelling. */
export function isManagedField(name: string): boolean {
  return /^(?:kind|name|partition|meta|createindex|modifyindex)$/i.test(name.replaceAll(/[_-]/g, ''))
}

export function parseSpec<T>(schema: z.ZodType<T>, value: unknown, path = 'spec'): T {
  const { data, error } = schema.safeParse(value)
  if (!error) return data
  throw new MeshError('invalid', error.issues.map(each => `${[path, ...each.path].join('.')}: ${each.message}`).join('; '))
}

/** Returns the name of the resource's config entry. This does not throw, even if the resource is invalid. */
export function entryName(kind: ConfigEntryKind, { metadata, spec }: CustomResource, partition: string): string {
  if (kind === 'mesh') return 'mesh'
  if (kind === 'proxy-defaults') return 'global'
  if (kind === 'exported-services') return partition
  // `spec.peer` overrides the resource's name, because a Kubernetes name cannot be `*`.
  if (kind === 'imported-services' && typeof spec?.['peer'] === 'string') return spec['peer']
  if (kind !== 'service-intentions') return metadata.name
  const name = isObject(spec?.['destination']) ? spec['destination']['name'] : undefined
  return typeof name === 'string' ? name : ''
}

const isEmpty = (list: unknown) => list === undefined || list === null || (Array.isArray(list) && list.length === 0)

/**
 * Converts a resource to its config entry. Removing the last source or consumer must revoke its access, but an entry cannot have an empty
 * list. So an export without consumers is dropped, and intentions without sources yield undefined.
 */
export function entryOf(kind: ConfigEntryKind, resource: CustomResource, partition: string): ConfigEntry | undefined {
  const spec = { ...resource.spec }
  const managed = Object.keys(spec).find(isManagedField)
  if (managed !== undefined) throw new MeshError('invalid', `spec.${managed} follows from the resource's metadata; remove it`)
  if (kind === 'service-intentions') {
    parseSpec(Destination, spec['destination'], 'spec.destination')
    delete spec['destination']
    if (Object.keys(spec).every(key => key === 'sources') && isEmpty(spec['sources'])) return undefined
  }
  if (kind === 'imported-services') {
    parseSpec(ImportedPeer, spec['peer'], 'spec.peer')
    delete spec['peer']
  }
  if (kind === 'exported-services' && Array.isArray(spec['services']))
    spec['services'] = spec['services'].filter(each => !hasNoConsumers(each))
  const parsed = parseConfigEntry({ ...spec, kind, ...(kind !== 'mesh' && { name: entryName(kind, resource, partition) }) }, partition)
  if (parsed.ok) return parsed.value
  const keys = parsed.issues.map(each => each.unknownKey?.toLowerCase())
  const hint =
    !keys.includes(undefined) && keys.some(key => key!.endsWith('namespace'))
      ? '; remove the field, because a service name belongs to one Kubernetes namespace'
      : ''
  throw new MeshError('invalid', parsed.text + hint)
}

function hasNoConsumers(service: unknown): boolean {
  return isObject(service) && Object.keys(service).every(key => key === 'name' || key === 'consumers') && isEmpty(service['consumers'])
}
