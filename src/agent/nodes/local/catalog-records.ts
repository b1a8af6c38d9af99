/**
 * Reconstructs an agent's services and checks from the catalog, for backups and data without local records. The catalog does not store the
 * definition of a check, so the closest equivalent is used instead, with a warning in the log.
 */
import { parseDuration } from '../../../lib/duration.ts'
import { hostPort } from '../../../lib/net/address.ts'
import type { Logger } from '../../../lib/log.ts'
import type { CheckDefinition, HealthCheck } from '../../../mesh/catalog/check.ts'
import type { NodeService } from '../../../mesh/catalog/service.ts'
import { livenessId } from '../../state/catalog/liveness-check.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import { virtualAddressTag } from '../../state/catalog/virtual-ips.ts'
import type { StoredCheck, StoredLocal } from './local-records.ts'
import { dialAddress } from '../../../mesh/catalog/sidecar-service.ts'

/** TTL of a reconstructed TTL check. It is longer than usual TTLs, so that a running app has reported by then. */
const unknownTtlMs = 5 * 60_000
const defaultIntervalMs = 10_000

/** The services and checks that an agent already has in memory. */
export interface Known {
  services: { has(id: string): boolean }
  checks: { get(id: string): unknown }
}

interface CatalogRecordsOptions {
  /** The node's current name and its former names. */
  names: readonly string[]
  known: Known
  nodeAddress: string
  logger: Logger
}

/**
 * Returns the services and checks that the catalog has for a node but its agent does not know. Omits the `consul` service and the
 * `serfHealth` check, which the agent registers for itself.
 */
export function catalogRecords(tables: Tables, { names, known, nodeAddress, logger }: CatalogRecordsOptions): StoredLocal {
  const services = names
    .flatMap(name => tables.nodeServices(name).value?.services ?? [])
    .filter(({ id }) => id !== 'consul')
    .map(withoutVirtualAddress)
  const checks = names.flatMap(name => tables.checksOfNode(name).value).filter(({ checkId }) => checkId !== livenessId)
  const news = unknownTo(known, { services, checks: checks.map(check => ({ check })) })
  const byId = new Map(news.services.map(service => [service.id, service]))
  const made = news.checks.map(({ check }): StoredCheck => {
    const { checkId, serviceId, type } = check
    if (type === 'maintenance') return { check }
    const { definition, isSure } = definitionOf(check, byId.get(serviceId), nodeAddress)
    const facts = { check: checkId, service: serviceId, type }
    if (definition === undefined) {
      logger.warn(facts, 'the definition of this check is unknown; it keeps its status until it is registered again')
    } else if (!isSure) {
      const now = definition.ttlMs ? 'a report within 5m' : `a connection to ${definition.tcp}`
      logger.warn({ ...facts, now }, 'the definition of this check is unknown; another check replaces it until it is registered again')
    }
    return { check, definition }
  })
  return { services: news.services, checks: made }
}

/** Returns the services that the agent does not know, with their checks, and the node-level checks that it does not know. */
export function unknownTo(known: Known, { services, checks }: StoredLocal): StoredLocal {
  const news = services.filter(({ id }) => !known.services.has(id))
  const ids = new Set(['', ...news.map(({ id }) => id)])
  return { services: news, checks: checks.filter(({ check }) => ids.has(check.serviceId) && !known.checks.get(check.checkId)) }
}

function definitionOf(
  check: HealthCheck,
  service: NodeService | undefined,
  nodeAddress: string,
): { definition?: CheckDefinition; isSure: boolean } {
  const named = { name: check.name, serviceId: check.serviceId }
  const aliased = /^Connect Sidecar Aliasing (.+)$/.exec(check.name)?.[1]
  if (check.type === 'alias') return aliased ? { definition: { ...named, aliasService: aliased }, isSure: true } : { isSure: false }
  if (check.type === 'ttl') return { definition: { ...named, ttlMs: unknownTtlMs }, isSure: false }
  if (!service?.port) return { isSure: false }
  const isProxy = service.kind === 'connect-proxy'
  // An app beside a sidecar may listen on loopback only; a proxy listens where it is dialled.
  const tcp = isProxy ? dialAddress(service, nodeAddress) : hostPort(service.address || '127.0.0.1', service.port)
  const intervalMs = parseDuration(check.interval) || defaultIntervalMs
  return { definition: { ...named, tcp, intervalMs }, isSure: isProxy && check.type === 'tcp' }
}

function withoutVirtualAddress(service: NodeService): NodeService {
  const { [virtualAddressTag]: _ours, ...tagged } = service.taggedAddresses ?? {}
  const taggedAddresses = Object.keys(tagged).length > 0 ? tagged : undefined
  return { ...service, taggedAddresses, createIndex: 0, modifyIndex: 0 }
}
