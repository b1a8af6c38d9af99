/** Lists the services of an ingress or terminating gateway from its config entry, with `*` expanded to the services that it matches. */
import { compareText } from '../../../../../lib/collections/order.ts'
import { nameKey } from '../../../../../mesh/names/service-name.ts'
import { isInWildcard } from '../../../../state/catalog/entries/ingress-gateways.ts'
import { plainInstances } from '../../../../state/catalog/entries/linked-services.ts'
import type { ReadTables } from '../../../../state/catalog/tables/visible-tables.ts'
import { neverExported } from '../../../../mesh/peering/exported-names.ts'
import type { ReadSet } from '../../../../state/catalog/tables/read-set.ts'

export interface GatewayService {
  gateway: string
  kind: 'ingress-gateway' | 'terminating-gateway'
  service: string
  /** Set for a service in another partition. */
  partition?: string
  port: number
  protocol: string
  hosts: string[]
  caFile: string
  certFile: string
  keyFile: string
  sni: string
  fromWildcard: boolean
  createIndex: number
  modifyIndex: number
}

/**
 * Lists a gateway's services, sorted by name. Pass the unfiltered tables and filter the rows by ACLs afterwards: the expansion of `*`
 * depends on sidecars, which have names of their own.
 */
export function gatewayServices(tables: ReadTables, gateway: string, reads: ReadSet): GatewayService[] {
  const rows = [...ingressRows(tables, gateway, reads), ...terminatingRows(tables, gateway, reads)]
  const named = new Set(rows.filter(row => !(row.partition && row.hosts.length > 0)).map(row => `${row.port} ${nameKey(row.service)}`))
  const all = rows.flatMap(row =>
    row.service === '*'
      ? wildcardServices(tables, row, reads)
          .filter(name => !named.has(`${row.port} ${nameKey(name)}`))
          .map(of(row))
      : [row],
  )
  return all.sort((a, b) => compareText(a.service, b.service) || a.port - b.port)
}

const of =
  (row: GatewayService) =>
  (service: string): GatewayService => ({ ...row, service, fromWildcard: true })

function ingressRows(tables: ReadTables, gateway: string, reads: ReadSet): GatewayService[] {
  const entry = reads.read(tables.configEntry('ingress-gateway', gateway))
  if (!entry) return []
  const { createIndex, modifyIndex } = entry
  return (entry.listeners ?? []).flatMap(({ port, protocol, services }) =>
    services.map(({ name, hosts, partition }) => ({
      ...nothing,
      ...(partition && { partition }),
      gateway: entry.name,
      kind: 'ingress-gateway' as const,
      service: name,
      port,
      protocol,
      hosts: hosts ?? [],
      createIndex,
      modifyIndex,
    })),
  )
}

function terminatingRows(tables: ReadTables, gateway: string, reads: ReadSet): GatewayService[] {
  const entry = reads.read(tables.configEntry('terminating-gateway', gateway))
  if (!entry) return []
  const { createIndex, modifyIndex } = entry
  return (entry.services ?? []).map(({ name, caFile = '', certFile = '', keyFile = '', sni = '' }) => ({
    ...nothing,
    gateway: entry.name,
    kind: 'terminating-gateway' as const,
    service: name,
    caFile,
    certFile,
    keyFile,
    sni,
    createIndex,
    modifyIndex,
  }))
}

const nothing = { port: 0, protocol: '', hosts: [], caFile: '', certFile: '', keyFile: '', sni: '', fromWildcard: false }

function wildcardServices(tables: ReadTables, { kind, protocol }: GatewayService, reads: ReadSet): string[] {
  return [...reads.read(tables.services()).keys()].filter(name =>
    kind === 'ingress-gateway'
      ? isInWildcard(tables, name, protocol, reads)
      : name !== neverExported && plainInstances(reads.read(tables.instances(name))).length > 0,
  )
}

export function encodeGatewayService(row: GatewayService): unknown {
  return {
    Gateway: { Name: row.gateway },
    Service: { Name: row.service, ...(row.partition && { Partition: row.partition }) },
    GatewayKind: row.kind,
    ...(row.port === 0 ? {} : { Port: row.port }),
    ...(row.protocol === '' ? {} : { Protocol: row.protocol }),
    ...(row.hosts.length === 0 ? {} : { Hosts: row.hosts }),
    ...(row.caFile === '' ? {} : { CAFile: row.caFile }),
    ...(row.certFile === '' ? {} : { CertFile: row.certFile }),
    ...(row.keyFile === '' ? {} : { KeyFile: row.keyFile }),
    ...(row.sni === '' ? {} : { SNI: row.sni }),
    ...(row.fromWildcard ? { FromWildcard: true } : {}),
    CreateIndex: row.createIndex,
    ModifyIndex: row.modifyIndex,
  }
}

/** Addresses for clients of an ingress gateway: the configured hosts, or the service's name in DNS. */
export function addressesOf(row: GatewayService, datacenter: string, domain: string): string[] {
  if (row.kind !== 'ingress-gateway') return []
  const hosts = row.hosts.length > 0 ? row.hosts : [`${row.service}.ingress.${datacenter}.${domain}`]
  return hosts.map(host => `${host}:${row.port}`)
}
