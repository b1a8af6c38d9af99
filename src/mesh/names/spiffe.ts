/**
 * SPIFFE ids in Consul's forms. They are parsed without percent-decoding first, and compared as exact text, never as patterns. The default
 * partition is never written.
 */
import { defaultPartition } from './partition-name.ts'

export type Identity =
  | { kind: 'service'; trustDomain: string; partition: string; namespace: string; datacenter: string; service: string }
  | { kind: 'mesh-gateway'; trustDomain: string; partition: string; datacenter: string }
  | { kind: 'server'; trustDomain: string; datacenter: string }
  /** The agent of a node that joined the cluster. */
  | { kind: 'node'; trustDomain: string; partition: string; datacenter: string; id: string }

export function serviceId(trustDomain: string, datacenter: string, service: string, partition = defaultPartition): string {
  return `${inPartition(trustDomain, partition)}/ns/default/dc/${encodeURIComponent(datacenter)}/svc/${encodeURIComponent(service)}`
}

export function meshGatewayId(trustDomain: string, datacenter: string, partition = defaultPartition): string {
  return `${inPartition(trustDomain, partition)}/gateway/mesh/dc/${encodeURIComponent(datacenter)}`
}

export function serverId(trustDomain: string, datacenter: string): string {
  return `spiffe://${trustDomain}/agent/server/dc/${encodeURIComponent(datacenter)}`
}

export function nodeId(trustDomain: string, datacenter: string, id: string, partition = defaultPartition): string {
  return `${inPartition(trustDomain, partition)}/agent/client/dc/${encodeURIComponent(datacenter)}/id/${encodeURIComponent(id)}`
}

export function signingId(trustDomain: string): string {
  return `spiffe://${trustDomain}`
}

function inPartition(trustDomain: string, partition: string): string {
  return `spiffe://${trustDomain}${partition === defaultPartition ? '' : `/ap/${encodeURIComponent(partition)}`}`
}

const servicePath = /^(?:\/ap\/([^/%]+))?\/ns\/([^/]+)\/dc\/([^/]+)\/svc\/([^/]+)$/
const gatewayPath = /^(?:\/ap\/([^/%]+))?\/gateway\/mesh\/dc\/([^/]+)$/
const serverPath = /^\/agent\/server\/dc\/([^/]+)$/
const nodePath = /^(?:\/ap\/([^/%]+))?\/agent\/client\/dc\/([^/]+)\/id\/([^/]+)$/

/** Returns the trust domain of a SPIFFE URI, or undefined for any other text. Upper case is refused, as in Envoy. */
export function trustDomainOf(uri: string): string | undefined {
  const match = /^spiffe:\/\/([a-z0-9][a-z0-9._-]{0,254})(?:\/|$)/.exec(uri)
  return match?.[1]
}

/** Returns the partition of a SPIFFE URI, even if the rest of its path has no known form. Returns '' for `/ap/default`, which is invalid. */
export function partitionOfId(uri: string): string {
  const written = /^spiffe:\/\/[^/]*\/ap\/([^/]*)/.exec(uri)?.[1]
  return written === defaultPartition ? '' : (written ?? defaultPartition)
}

/** A realm is one partition of one trust domain, written like the prefix of its SPIFFE IDs. A peer's CA roots are valid for one realm. */
export function realmOf(trustDomain: string, partition: string): string {
  return partition === defaultPartition ? trustDomain : `${trustDomain}/ap/${partition}`
}

/** Parses an id; undefined if it is not in one of Consul's forms (such as `/ap/default`, or an escape in the partition) or longer than 2,048 characters. */
export function parseSpiffeId(uri: string): Identity | undefined {
  if (uri.length > 2048) return undefined
  const trustDomain = trustDomainOf(uri)
  if (trustDomain === undefined) return undefined
  const path = uri.slice('spiffe://'.length + trustDomain.length)
  try {
    const service = servicePath.exec(path)
    if (service) {
      if (service[1] === 'default') return undefined
      const [partition, namespace, datacenter, name] = [service[1] ?? 'default', service[2]!, service[3]!, service[4]!].map(
        decodeURIComponent,
      ) as [string, string, string, string]
      return { kind: 'service', trustDomain, partition, namespace, datacenter, service: name }
    }
    const gateway = gatewayPath.exec(path)
    if (gateway) {
      if (gateway[1] === 'default') return undefined
      return {
        kind: 'mesh-gateway',
        trustDomain,
        partition: decodeURIComponent(gateway[1] ?? 'default'),
        datacenter: decodeURIComponent(gateway[2]!),
      }
    }
    const server = serverPath.exec(path)
    if (server) return { kind: 'server', trustDomain, datacenter: decodeURIComponent(server[1]!) }
    const node = nodePath.exec(path)
    if (node && node[1] !== 'default') {
      const [partition, datacenter, id] = [node[1] ?? 'default', node[2]!, node[3]!].map(decodeURIComponent) as [string, string, string]
      return { kind: 'node', trustDomain, partition, datacenter, id }
    }
  } catch {
    // An invalid percent escape: not an id.
  }
  return undefined
}
