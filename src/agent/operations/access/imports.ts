/** The part of an access report about `imported-services`: which callers must confirm a change, who loses access, and what stays or becomes open. */
import type { RevocationChanges, Revocations } from '../../../mesh/revocation/revocations.ts'
import { isSameJson } from '../../../lib/collections/same-json.ts'
import { advise } from '../../../lib/text/advice.ts'
import type { Authorizer } from '../../../mesh/acl/authorizer.ts'
import { hostService } from '../../../mesh/catalog/single-host.ts'
import type { ImportedService, ImportedServices } from '../../../mesh/config/imported-services.ts'
import { coversService, hostText, serviceOfHost, servicesOverlap } from '../../../mesh/names/imported-hosts.ts'
import {
  importedHosts,
  importEntryOf,
  importListsOf,
  importWords,
  mayImport,
  withRevokedImports,
} from '../../../mesh/authorization/imports.ts'
import { shown } from '../../../mesh/names/service-name.ts'
import type { ProxyStream } from '../../../wire/cluster/server-link.ts'
import type { OpenAccess } from '../../../mesh/access/open-access.ts'

export interface ChangedImports {
  before?: ImportedServices | undefined
  after?: ImportedServices | undefined
}

export class ImportChange {
  readonly #changes: readonly ChangedImports[]
  readonly #before: readonly ImportedServices[]
  readonly #after: readonly ImportedServices[]
  readonly #revised: RevocationChanges

  /** `stored` must hold all `imported-services` entries as they are after the changes. */
  constructor(
    changes: readonly ChangedImports[],
    stored: readonly ImportedServices[],
    [former, present]: readonly [Revocations, Revocations],
  ) {
    const names = new Set(changes.map(({ before, after }) => (before ?? after)!.name))
    const { added, removed } = present.changesSince(former)
    this.#changes = changes
    this.#revised = { added: added.filter(each => each.kind === 'import'), removed: removed.filter(each => each.kind === 'import') }
    this.#after = withRevokedImports(stored, present.imports)
    this.#before = withRevokedImports(
      [...stored.filter(each => !names.has(each.name)), ...changes.flatMap(each => each.before ?? [])],
      former.imports,
    )
  }

  get isEmpty(): boolean {
    return this.#changes.length + this.#revised.added.length + this.#revised.removed.length === 0
  }

  /** False if the changes only add grants to existing entries. */
  get mayRestrict(): boolean {
    return this.#changes.some(
      ({ before, after }) =>
        !before ||
        !after ||
        lostGrants(before, after).length + callersOfExceptions(before, after).length > 0 ||
        !isSameJson(originsOf(before), originsOf(after)),
    )
  }

  /** The services whose proxies must confirm the change. Creating or deleting an entry, or changing its host names, affects all (`*`). */
  get callers(): string[] {
    const ofEntries = this.#changes.flatMap(({ before, after }) =>
      before && after && JSON.stringify(importedHosts([before])) === JSON.stringify(importedHosts([after]))
        ? [
            ...[...lostGrants(before, after), ...lostGrants(after, before)].map(each => each.caller),
            ...callersOfExceptions(before, after),
            ...(isSameJson(originsOf(before), originsOf(after)) ? [] : [hostService]),
          ]
        : ['*'],
    )
    // A revocation comes with a change of the entries, but a lift may not.
    return ofEntries.length > 0 ? ofEntries : this.#revised.removed.map(each => each.caller)
  }

  /**
   * Lists the running proxies with an upstream that the change now refuses. Services that a proxy has called by name count as its
   * upstreams.
   */
  refused(streams: readonly ProxyStream[], by: Authorizer): OpenAccess[] {
    const created = this.#changes.flatMap(({ before, after }) => (after && !before ? after.name : []))
    const forAll = importEntryOf(this.#after, '*')?.allPeers ? ', unless it is imported from all peers' : ''
    return [
      ...created.flatMap(peer => [
        {
          Text: `every call to ${peersText(peer)} that imported-services/${peer} does not list${peer === '*' ? '' : forAll}.`,
          ...advise('To see the list', ['isthmus', 'import']),
        },
        ...this.#replaced(peer),
      ]),
      ...this.#losses(streams)
        .filter(({ stream }) => by.allows('service', 'read', stream.service))
        .map(({ stream: { service: caller }, target }) => ({
          Text: `${caller} has ${shown(target)} as an upstream, or has called it recently.`,
          ...advise('To allow it', importWords(caller, target)),
        })),
    ]
  }

  open(streams: readonly ProxyStream[]): OpenAccess[] {
    const hosts = importedHosts(this.#after)
    const keptHosts = new Set(hosts.map(each => each.host))
    const envoys = new Set(this.#losses(streams).flatMap(({ stream }) => (stream.isEnvoy ? stream.service : [])))
    return [
      ...this.#changes.flatMap(({ before, after }) => (!before ? [] : after ? this.#stillAllowed(before, after) : this.#unlisted(before))),
      ...importedHosts(this.#before)
        .filter(({ host }) => !keptHosts.has(host) && !serviceOfHost(hosts, host))
        .map(({ host, port, service, peer }) => ({
          Text: `${host} no longer leads to ${peer}, so apps resolve it by DNS, outside the mesh.`,
          ...advise(
            `To refuse calls to it instead${this.#after.some(each => each.name === peer) ? '' : `, and all other calls to ${peer}`}`,
            ['isthmus', 'import', shown({ service, peer }), '--host', hostText({ host, port })],
          ),
        })),
      ...[...envoys].map(service => ({
        Text: `the Envoy of ${service} refuses new calls, but closes open connections and streams only at its drain time, ten minutes by default.`,
        Advice: 'To end them now, restart that Envoy.',
      })),
    ]
  }

  #losses(streams: readonly ProxyStream[]) {
    return streams.flatMap(stream =>
      (stream.refusedImports ?? [])
        .filter(({ service, peer }) => mayImport(this.#before, stream.service, service, peer))
        .map(target => ({ stream, target })),
    )
  }

  /** Lists the imports of `*` that have ended for a peer, because it got an entry of its own. */
  #replaced(peer: string): OpenAccess[] {
    return grantsOf(importEntryOf(this.#before, '*')?.services)
      .filter(({ name, caller }) => mayImport(this.#before, caller, name, peer) && !mayImport(this.#after, caller, name, peer))
      .map(({ name, caller }) => ({
        Text: `${callerText(caller)} calling ${name}@${peer}, because ${name}@* applies only to peers without imports of their own.`,
        ...advise('To allow it at every peer', [...importWords(caller, { service: name, peer: '*' }), '--all-peers']),
      }))
  }

  /** Lists the remaining grants that overlap a removed grant, and so still allow some of its calls. */
  #stillAllowed(before: ImportedServices, after: ImportedServices): OpenAccess[] {
    const lost = lostGrants(before, after)
    const isStillAllowed = (kept: Grant) => (each: Grant) =>
      servicesOverlap(kept.name, each.name) &&
      servicesOverlap(kept.caller, each.caller) &&
      mayImport(this.#after, narrower(kept.caller, each.caller), narrower(kept.name, each.name), after.name)
    return importListsOf(this.#after, after.name)
      .flatMap(list => grantsOf(list.items).map(grant => Object.assign(grant, { isForAllPeers: list.isForAllPeers })))
      .filter(kept => lost.some(isStillAllowed(kept)))
      .map(({ name, caller, isForAllPeers }) => ({
        Text: `${callerText(caller)} may call ${name}@${after.name}${isForAllPeers ? ', by an import from all peers' : ''}.`,
        ...advise('To end it', ['isthmus', 'unimport', `${name}@${after.name}`, '--for', caller]),
      }))
  }

  #unlisted({ name: peer }: ImportedServices): OpenAccess[] {
    const fallback = importEntryOf(this.#after, peer)
    if (fallback?.services.length === 0) return []
    return [
      {
        Text: fallback
          ? `imported-services/* now decides who may call ${peer}.`
          : `every local service may now call ${peersText(peer)}, because no imported-services entry applies.`,
        ...advise('To refuse them all', ['isthmus', 'unimport', '--peer', peer]),
      },
    ]
  }
}

function peersText(peer: string): string {
  return peer === '*' ? 'a peer without an entry of its own' : peer
}

function callerText(caller: string): string {
  return caller === '*' ? 'every local service' : caller
}

/** Both names must overlap. */
function narrower(a: string, b: string): string {
  return coversService(a, b) ? b : a
}

interface Grant {
  name: string
  caller: string
}

function grantsOf(items: readonly ImportedService[] = []): Grant[] {
  return items.flatMap(({ name, callers }) => callers.map(caller => ({ name, caller })))
}

function originsOf({ services, allPeers = [] }: ImportedServices): string[][] {
  return [services, allPeers].map(items => items.flatMap(({ name, allowedOrigins = [] }) => allowedOrigins.map(each => `${name} ${each}`)))
}

function lostGrants(before: ImportedServices, after: ImportedServices): Grant[] {
  return (['services', 'allPeers'] as const).flatMap(list => without(grantsOf(before[list]), grantsOf(after[list])))
}

/** Most exceptions are for all callers, but a changed one affects only those whose imports it overlaps. */
function callersOfExceptions({ exceptions: former = [] }: ImportedServices, after: ImportedServices): string[] {
  const { services, allPeers = [], exceptions = [] } = after
  const changed = grantsOf([...without(former, exceptions), ...without(exceptions, former)])
  return grantsOf([...services, ...allPeers]).flatMap(grant =>
    changed.flatMap(({ name, caller }) =>
      servicesOverlap(name, grant.name) && servicesOverlap(caller, grant.caller) ? narrower(caller, grant.caller) : [],
    ),
  )
}

function without<T>(items: readonly T[], others: readonly T[]): T[] {
  const excluded = new Set(others.map(each => JSON.stringify(each)))
  return items.filter(each => !excluded.has(JSON.stringify(each)))
}
