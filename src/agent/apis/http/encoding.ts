/**
 * Catalog objects in the API's JSON: the nested form of /v1/health and /v1/catalog/node, and the flat ServiceNode. The form of /v1/agent is
 * in agent-service.ts. Clients tell an absent member from an empty one, so the set of keys must match Consul's.
 */
import { encode } from '../../../lib/shape.ts'
import { Node } from '../../../mesh/catalog/node.ts'
import { CheckServiceNode, NodeService } from '../../../mesh/catalog/service.ts'
import type { KvRecord } from '../../state/catalog/tables/tables.ts'
import { EncodedJson, LazyList, uint64 } from './json-text.ts'
import { defaultPartition } from '../../../mesh/names/partition-name.ts'
import { ServiceNode, type NodeJson, type ServiceNodeJson, type ServiceJson, type InstanceJson } from '../../../wire/api/catalog.ts'
import type { KvPair } from '../../../wire/api/kv.ts'
import { withPartition } from './partition-members.ts'

export function serviceNodeOf({ node, service }: Pick<CheckServiceNode, 'node' | 'service'>): ServiceNode {
  return {
    id: node.id,
    node: node.node,
    address: node.address,
    datacenter: node.datacenter,
    taggedAddresses: node.taggedAddresses,
    nodeMeta: node.meta,
    serviceKind: service.kind ?? '',
    serviceId: service.id,
    serviceName: service.service,
    serviceTags: service.tags,
    serviceAddress: service.address,
    serviceTaggedAddresses: service.taggedAddresses,
    serviceWeights: service.weights,
    serviceMeta: service.meta ?? {},
    servicePort: service.port ?? 0,
    serviceSocketPath: service.socketPath ?? '',
    serviceEnableTagOverride: service.enableTagOverride,
    serviceProxy: service.proxy,
    serviceConnect: service.connect,
    serviceLocality: service.locality ?? null,
    peerName: service.peerName,
    createIndex: service.createIndex,
    modifyIndex: service.modifyIndex,
  }
}

export function encodeNode(node: Node): NodeJson {
  return encode(Node, node)
}

export function encodeServiceNode(entry: ServiceNode): ServiceNodeJson {
  const out = encode(ServiceNode, entry)
  printUpstreamDatacenters(out.ServiceProxy)
  return out
}

export function encodeService(service: NodeService): ServiceJson {
  const out = encode(NodeService, service)
  printUpstreamDatacenters(out.Proxy)
  return out
}

export function encodeInstance(instance: CheckServiceNode): InstanceJson {
  const out = encode(CheckServiceNode, instance)
  printUpstreamDatacenters(out.Service.Proxy)
  return out
}

/** JSON of each instance. The tables replace the object when an instance changes, so the text can be shared by all responses. */
const instanceJson = new WeakMap<CheckServiceNode, string>()

/** A list of instances as JSON; `more` has members to add to each. */
export function encodeInstances(
  instances: readonly CheckServiceNode[],
  more?: Pick<InstanceJson, 'Freshness'>,
  partition = defaultPartition,
): LazyList<CheckServiceNode, EncodedJson<InstanceJson>> {
  const shown = (wire: unknown) => (partition === defaultPartition ? wire : withPartition(wire, partition))
  const end = more && `,${JSON.stringify(more).slice(1)}`
  return new LazyList(instances, instance => {
    let text = instanceJson.get(instance)
    if (text === undefined) instanceJson.set(instance, (text = JSON.stringify(shown(encodeInstance(instance)))))
    return new EncodedJson(end === undefined ? text : text.slice(0, -1) + end)
  })
}

/** The catalog and health endpoints include an upstream's empty Datacenter; the agent endpoints do not. */
function printUpstreamDatacenters(proxy: ServiceJson['Proxy']): void {
  for (const upstream of proxy.Upstreams ?? []) upstream.Datacenter ??= ''
}

export function encodeKvRecord(record: KvRecord): KvPair {
  return {
    LockIndex: record.lockIndex,
    Key: record.key,
    Flags: uint64(record.flags),
    Value: record.value,
    ...(record.session ? { Session: record.session } : {}),
    CreateIndex: record.createIndex,
    ModifyIndex: record.modifyIndex,
  }
}
