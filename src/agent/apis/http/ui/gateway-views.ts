/** Views of gateways of all kinds. Entries and routes are those that the token may read; of certificates only the names are shown. */
import { aggregateStatus } from '../../../../mesh/catalog/check.ts'
import type { ConfigEntry } from '../../../../mesh/config/config-entry.ts'
import { isParent } from '../../../../mesh/edge/binding.ts'
import { gatewayConditions, isFault, routeConditions, type Condition } from '../../../../mesh/edge/conditions.ts'
import type { EdgeListener } from '../../../../mesh/snapshot/edge-listener.ts'
import { schemeOf } from '../../../../mesh/explain/edge-admission.ts'
import { backendNamed } from '../../../../mesh/edge/sources.ts'
import { edgeEntries, listenersIn, servicesBehind, sourcesIn, type EdgeEntry } from '../../../../mesh/explain/edge-gateways.ts'
import { certificateNames, matchText, tokensText } from '../../../../mesh/explain/edge-text.ts'
import { EntrySet } from '../../../../mesh/validation/entry-set.ts'
import type { ServiceName } from '../../../../mesh/explain/why-report.ts'
import { isSameName, nameKey } from '../../../../mesh/names/service-name.ts'
import type { CheckServiceNode } from '../../../../mesh/catalog/service.ts'
import type { ConditionRow, GatewayRow, GatewayView, LinkRow, ListenerView } from '../../../../wire/views/ui-views.ts'
import { edgeNotes } from '../../../state/catalog/entries/edge-sources.ts'
import { linkOf, plainInstances } from '../../../state/catalog/entries/linked-services.ts'
import type { ReadSet } from '../../../state/catalog/tables/read-set.ts'
import { isDown } from '../../../state/catalog/endpoints.ts'
import { readRegistrations } from './registrations.ts'
import type { ViewCall } from './view.ts'

const entryKinds = ['api-gateway', 'ingress-gateway', 'terminating-gateway'] as const
/** Maximum number of rules shown for each listener. */
const maxRules = 200

/** The gateways as one token sees them. */
export class VisibleGateways {
  readonly entries: EntrySet
  readonly #call: ViewCall
  readonly #reads: ReadSet
  /** Service protocols and the existence of certificates, not filtered by ACLs: status conditions reveal both to every reader of an entry. */
  readonly #sources

  constructor(call: ViewCall, reads: ReadSet) {
    this.#call = call
    this.#reads = reads
    this.entries = new EntrySet(
      reads.read(call.agent.tables.configEntries()),
      call.unfiltered.partitionName,
      reads.read(call.unfiltered.revocations()),
    )
    this.#sources = sourcesIn(new EntrySet(reads.read(call.unfiltered.configEntries()), call.unfiltered.partitionName))
  }

  /** Returns a gateway's kind. If entries of several kinds have this name, the kind of the registered instances wins. */
  kindOf(name: string): string | undefined {
    return this.#registrations().gateways.get(nameKey(name))?.kind ?? entryKinds.find(kind => this.entries.get(kind, name))
  }

  edges(): EdgeEntry[] {
    return edgeEntries(this.entries).filter(({ kind, name }) => this.kindOf(name) === kind)
  }

  listeners(entry: EdgeEntry): EdgeListener[] {
    const inMesh = () => this.#services().filter(name => this.#reads.read(this.#call.unfiltered.connectInstances(name)).length > 0)
    return listenersIn(this.entries, entry, inMesh, this.#sources)
  }

  /** The terminating gateways that link a service. */
  exitsOf(service: string): string[] {
    const instances = () => this.#reads.read(this.#call.unfiltered.instances(service))
    return this.entries
      .all('terminating-gateway')
      .flatMap(entry => (linkOf(entry, service, instances, () => this.#defaultsOf(service)) ? [entry.name] : []))
  }

  names(): string[] {
    const { caller } = this.#call
    const registered = caller.only([...this.#registrations().gateways.values()], ({ name }) => caller.may('service', 'read', name))
    const all = [...entryKinds.flatMap((kind): readonly { name: string }[] => this.entries.all(kind)), ...registered]
    return [...new Map(all.map(({ name }) => [nameKey(name), name])).values()]
  }

  view(name: string): GatewayView | null {
    const kind = this.kindOf(name)
    if (kind === undefined) return null
    const entry = entryKinds.flatMap(each => (each === kind && this.entries.get(each, name)) || [])[0]
    const isEdge = entry !== undefined && entry.kind !== 'terminating-gateway'
    const { caller } = this.#call
    return {
      kind,
      hasEntry: entry !== undefined,
      hidesRoutes: kind === 'api-gateway' && !caller.overlooks && !caller.may('mesh', 'read'),
      listeners: isEdge ? this.listeners(entry).map(listenerView) : [],
      conditions: isEdge ? this.#conditions(entry) : [],
      links: entry?.kind === 'terminating-gateway' ? this.#links(entry) : [],
    }
  }

  row(name: string): GatewayRow {
    const { kind, listeners, conditions, links } = this.view(name)!
    const instances = this.#reads.read(this.#call.agent.tables.instances(name))
    const entry = this.edges().find(each => isSameName(each.name, name))
    return {
      id: name,
      kind,
      ...healthOf(instances),
      status: aggregateStatus(instances.flatMap(each => each.checks)),
      ports: listeners.map(({ port }) => port),
      services: entry ? servicesBehind(this.listeners(entry)).length : links.length,
      faults: conditions.filter(each => each.isFault).length,
    }
  }

  #conditions(entry: EdgeEntry): ConditionRow[] {
    const { kind, name } = entry
    if (kind === 'ingress-gateway')
      return edgeNotes(entry, this.#call.unfiltered).map(message => ({ kind, name, type: 'Accepted', isFault: true, message }))
    const routes = [...this.entries.all('http-route'), ...this.entries.all('tcp-route')]
    const rows = (of: { kind: string; name: string }, conditions: Condition[]) =>
      conditions.map(each => ({
        kind: of.kind,
        name: of.name,
        type: each.Type,
        isFault: isFault(each),
        message: each.Resource.SectionName ? `${each.Message} (listener ${each.Resource.SectionName})` : each.Message,
      }))
    const ofRoutes = routes.flatMap(route => {
      const parents = (route.parents ?? []).filter(parent => isParent(parent, entry))
      return parents.length === 0
        ? []
        : rows(
            route,
            routeConditions({ ...route, parents }, () => entry, this.#sources),
          )
    })
    return [...rows(entry, gatewayConditions(entry, routes, this.#sources)), ...ofRoutes]
  }

  #links(entry: Extract<ConfigEntry, { kind: 'terminating-gateway' }>): LinkRow[] {
    const named = (entry.services ?? []).map(({ name }) => name)
    const destinations = () =>
      this.#reads
        .read(this.#call.agent.tables.configEntries('service-defaults'))
        .filter(each => each.destination)
        .map(each => each.name)
    const names = named.includes('*') ? [...this.#services(), ...destinations(), ...named] : named
    return [...new Map(names.map(name => [nameKey(name), name])).values()].flatMap(service => {
      const instances = this.#reads.read(this.#call.agent.tables.instances(service))
      const link = linkOf(
        entry,
        service,
        () => instances,
        () => this.#defaultsOf(service),
      )
      return link ? [{ service, hasTls: Boolean(link.caFile), sni: link.sni ?? '', ...healthOf(plainInstances(instances)) }] : []
    })
  }

  #defaultsOf(service: string) {
    return this.#reads.read(this.#call.unfiltered.configEntry('service-defaults', service))
  }

  #services(): string[] {
    const { caller } = this.#call
    const names = [...this.#registrations().services.values()].map(({ name }) => name)
    return caller.only(names, name => caller.may('service', 'read', name))
  }

  #registrations() {
    return this.#reads.read(readRegistrations(this.#call.unfiltered))
  }
}

function healthOf(instances: readonly CheckServiceNode[]): { instances: number; healthy: number } {
  return { instances: instances.length, healthy: instances.filter(({ checks }) => !isDown(aggregateStatus(checks))).length }
}

/** The service that the target of a rule names. */
export function backendName(dialled: string): ServiceName {
  const { name, partition } = backendNamed(dialled)
  return { service: name, peer: '', ...(partition && { partition }) }
}

function listenerView(listener: EdgeListener): ListenerView {
  const { port, tls, hosts, redirectPort } = listener
  const all = hosts.flatMap(({ name, rules }) => rules.map(rule => ({ host: name, rule })))
  const rules = all.slice(0, maxRules).map(({ host, rule: { entry, match, targets, jwt = [] } }) => {
    const total = targets.reduce((sum, { weight }) => sum + weight, 0)
    return {
      host,
      entry,
      match: matchText(match),
      tokens: tokensText(jwt),
      example: { method: match.method, path: (match.path.match !== 'regex' && match.path.value) || '/' },
      targets: targets.map(({ service, weight, rewrite = '' }) => ({ ...backendName(service), percent: (100 * weight) / total, rewrite })),
    }
  })
  return {
    port,
    scheme: schemeOf(listener),
    certificates: tls ? certificateNames(listener) : null,
    redirectPort: redirectPort ?? 0,
    rules,
    omitted: all.length - rules.length,
  }
}

export function gatewayRows(call: ViewCall, reads: ReadSet): GatewayRow[] {
  const gateways = new VisibleGateways(call, reads)
  return gateways.names().map(name => gateways.row(name))
}

export function gatewayView(call: ViewCall, reads: ReadSet): GatewayView | null {
  return new VisibleGateways(call, reads).view(call.query.get('name'))
}
