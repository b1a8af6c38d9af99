/**
 * The field that an isthmus exporter adds to the first virtual proxy of a service, for a peer that has asked for it (freshness.ts): the keys
 * of the service's sidecars, and its load balancing settings. The input is untrusted.
 */
import { BinaryReader, BinaryWriter, WireType } from '@bufbuild/protobuf/wire'
import { KeyedInstances } from '../../mesh/catalog/keyed-instances.ts'
import type { NodeService } from '../gen/service.ts'

/** The field number is far from Consul's. The field's content is JSON. */
const instancesTag = (1000 << 3) | WireType.LengthDelimited
const maxBytes = 64 * 1024

export function withKeyedInstances(service: NodeService, json: string): NodeService {
  return { ...service, _unknownFields: { [instancesTag]: [new BinaryWriter().string(json).finish()] } }
}

/** Returns undefined if the field is absent or invalid. The service is accepted either way, and its gateways then choose the instances. */
export function keyedInstancesOf({ _unknownFields: fields }: NodeService): KeyedInstances | undefined {
  const raw = fields?.[instancesTag]?.at(-1)
  if (raw === undefined || raw.length > maxBytes) return undefined
  try {
    return KeyedInstances.parse(JSON.parse(new BinaryReader(raw).string()))
  } catch {
    return undefined
  }
}
