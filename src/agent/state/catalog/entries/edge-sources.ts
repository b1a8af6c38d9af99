/**
 * Reads the config entries that ingress and API gateways refer to, and reports their state: as status conditions on reads, and as warnings
 * (notes) on writes.
 */
import type { ConfigEntry } from '../../../../mesh/config/config-entry.ts'
import type { ApiGateway, IngressGateway } from '../../../../mesh/config/gateway-entry.ts'
import { rulesOf } from '../../../../mesh/edge/api-gateway.ts'
import { EdgeRoutes } from '../../../../mesh/edge/edge-routes.ts'
import type { Route } from '../../../../mesh/edge/binding.ts'
import { gatewayConditions, isFault, routeConditions, type Condition } from '../../../../mesh/edge/conditions.ts'
import { providersOfEntry } from '../../../../mesh/edge/edge-tokens.ts'
import { protocolProblem, tlsOf, tlsSettingsOf } from '../../../../mesh/edge/ingress.ts'
import { lossNotes, type GatewayState } from '../../../../mesh/edge/losses.ts'
import type { EdgeSources } from '../../../../mesh/edge/sources.ts'
import { isSameName } from '../../../../mesh/names/service-name.ts'
import { ReadSet } from '../tables/read-set.ts'
import type { Tables } from '../tables/tables.ts'

/** Maximum number of warnings for an entry. They are all sent in one HTTP header. */
const maxNotes = 5

type EntryTables = Pick<Tables, 'configEntry' | 'configEntries' | 'protocol'>

export function edgeSources(tables: EntryTables, reads: ReadSet): EdgeSources {
  return {
    protocolOf: service => reads.read(tables.protocol(service)),
    certificate(kind, name) {
      const inline = kind === 'file-system-certificate' ? undefined : reads.read(tables.configEntry('inline-certificate', name))
      if (inline) return { source: 'inline', name: inline.name, certPem: inline.certificate }
      const files = kind === 'inline-certificate' ? undefined : reads.read(tables.configEntry('file-system-certificate', name))
      return files && { source: 'files', name: files.name, certFile: files.certificate, keyFile: files.privateKey }
    },
  }
}

export function allRoutes(tables: EntryTables, reads: ReadSet): Route[] {
  return [...reads.read(tables.configEntries('http-route')), ...reads.read(tables.configEntries('tcp-route'))]
}

function conditionsOf(entry: ConfigEntry, tables: EntryTables, reads: ReadSet): Condition[] | undefined {
  if (entry.kind === 'api-gateway') return gatewayConditions(entry, allRoutes(tables, reads), edgeSources(tables, reads))
  if (entry.kind !== 'http-route' && entry.kind !== 'tcp-route') return undefined
  return routeConditions(entry, name => reads.read(tables.configEntry('api-gateway', name)), edgeSources(tables, reads))
}

/** Returns an entry as the API shows it: with its current status conditions, and without a private key. */
export function shownEntry(entry: ConfigEntry, tables: EntryTables, reads: ReadSet): ConfigEntry {
  if (entry.kind === 'inline-certificate') return { ...entry, privateKey: '' }
  const conditions = conditionsOf(entry, tables, reads)
  return conditions ? ({ ...entry, status: { conditions } } as ConfigEntry) : entry
}

/** Returns warnings that say which parts of an entry will not be served, and why. Call it before the entry is written. */
export function edgeNotes(entry: ConfigEntry, tables: EntryTables): string[] {
  return (
    entry.kind === 'ingress-gateway'
      ? ingressNotes(entry, tables)
      : [...changeNotes(entry, tables), ...faultNotes(entry, tables), ...settingNotes(entry)]
  ).slice(0, maxNotes)
}

/** Warns of what a gateway loses by this write. Must be called before the entry is written. */
function changeNotes(entry: ConfigEntry, tables: EntryTables): string[] {
  if (entry.kind !== 'api-gateway' && entry.kind !== 'http-route') return []
  const reads = new ReadSet()
  const routes = allRoutes(tables, reads)
  const notes = (gateway: ApiGateway | undefined, after: GatewayState) =>
    lossNotes(gateway && { gateway, routes }, after, `${entry.kind}/${entry.name}`, edgeSources(tables, reads))
  if (entry.kind === 'api-gateway') return notes(tables.configEntry('api-gateway', entry.name).value, { gateway: entry, routes })
  const others = routes.filter(each => each.kind !== entry.kind || !isSameName(each.name, entry.name))
  const versions = [entry, tables.configEntry('http-route', entry.name).value ?? entry]
  if (versions.every(each => providersOfEntry(each).length === 0)) return []
  const parents = versions.flatMap(each => each.parents ?? [])
  const gateways = new Set(parents.flatMap(({ name }) => tables.configEntry('api-gateway', name).value ?? []))
  return [...gateways].flatMap(gateway => notes(gateway, { gateway, routes: [...others, entry] }))
}

function faultNotes(entry: ConfigEntry, tables: EntryTables): string[] {
  const faults = (conditionsOf(entry, tables, new ReadSet()) ?? []).filter(isFault).slice(0, 1)
  return faults.map(({ Message, Resource }) => `not served${Resource.Name ? ` at ${Resource.Name}` : ''}: ${Message}`)
}

function settingNotes(entry: ConfigEntry): string[] {
  const notes: string[] = []
  if (entry.kind === 'http-route') {
    void new EdgeRoutes({ hosts: [{ name: entry.hostnames?.[0] ?? '*', rules: rulesOf(entry) }] }, notes)
    const weights = entry.rules?.flatMap(({ services }) => (services.length > 1 ? services : []))
    if (weights?.some(({ weight }) => weight < 1))
      notes.push('a Weight of 0 counts as 1, as in Consul: remove a service that is to get no requests')
  }
  for (const { name, tls } of entry.kind === 'api-gateway' ? entry.listeners : [])
    notes.push(...tlsNotes(JSON.stringify(name), tls, tls.certificates?.length ? undefined : 'TLS.Certificates'))
  return notes
}

/** Warns of TLS settings without effect. `lacks` names the missing field that would turn TLS on; it is undefined if TLS is on. */
function tlsNotes(
  listener: string,
  settings: { minVersion: string; maxVersion: string; cipherSuites: readonly string[] | null },
  lacks: string | undefined,
): string[] {
  const { minVersion, maxVersion, cipherSuites } = settings
  if (lacks !== undefined)
    return minVersion || maxVersion || cipherSuites?.length ? [`the listener ${listener} has no ${lacks}, so it speaks plain text`] : []
  return /^TLSv1_[01]$/.test(minVersion)
    ? [`the listener ${listener} refuses versions before TLS 1.2, despite the minimum ${minVersion}`]
    : []
}

function ingressNotes(entry: IngressGateway, tables: EntryTables): string[] {
  const reads = new ReadSet()
  const sources = edgeSources(tables, reads)
  const listeners = entry.listeners ?? []
  const protocols = listeners.flatMap(listener =>
    listener.services.flatMap(({ name, partition }) => (partition ? [] : (protocolProblem(name, listener, sources) ?? []))),
  )
  const named = [entry, ...listeners, ...listeners.flatMap(({ services }) => services)].flatMap(({ tls }) => tls?.sds?.certResource || [])
  const missing = named.filter(name => sources.certificate('', name) === undefined)
  return [
    ...protocols.map(each => `not served: ${each}; set Protocol in its service-defaults`),
    ...missing.map(
      name =>
        `SDS servers are not supported: write an inline-certificate or a file-system-certificate with the name ${JSON.stringify(name)}`,
    ),
    ...listeners.flatMap(each =>
      tlsNotes(`on port ${each.port}`, tlsSettingsOf(entry, each), tlsOf(entry, each, sources) ? undefined : 'TLS.Enabled'),
    ),
  ]
}
