/** The part of an access report about `imported-services`: which callers must confirm a change, who loses access, and what stays or becomes open. */
import { isSameJson } from '../../../lib/collections/same-json.ts'
import { shellWord } from '../../../lib/text/shell-word.ts'
import type { Authorizer } from '../../../mesh/acl/authorizer.ts'
import { hostService } from '../../../mesh/catalog/single-host.ts'
import type { ImportedServices } from '../../../mesh/config/imported-services.ts'
import { serviceOfHost, servicesOverlap } from '../../../mesh/names/imported-hosts.ts'
import { importCommand, importedHosts, importEntryOf, mayImport } from '../../../mesh/authorization/imports.ts'
import { shown } from '../../../mesh/names/service-name.ts'
import type { ProxyStream } from '../../../wire/server-link.ts'
import type { OpenAccess } from '../../../mesh/access/open-access.ts'

export interface ChangedImports {
  before?: ImportedServices | undefined
  after?: ImportedServices | undefined
}

export class ImportChange {
  readonly #changes: readonly ChangedImports[]
  readonly #before: readonly ImportedServices[]
  readonly #after: readonly ImportedServices[]

  /** `stored` must hold all `imported-services` entries as they are after the changes. */
  constructor(changes: readonly ChangedImports[], stored: readonly ImportedServices[]) {
    const names = new Set(changes.map(({ before, after }) => (before ?? after)!.name))
    this.#changes = changes
    this.#after = stored
    this.#before = [...stored.filter(each => !names.has(each.name)), ...changes.flatMap(each => each.before ?? [])]
  }

  /** The services whose proxies must confirm the change. Creating or deleting an entry, or changing its host names, affects all (`*`). */
  get callers(): string[] {
    return this.#changes.flatMap(({ before, after }) =>
      before && after && JSON.stringify(importedHosts([before])) === JSON.stringify(importedHosts([after]))
        ? [
            ...[...lostGrants(before, after), ...lostGrants(after, before)].map(each => each.caller),
            ...(isSameJson(originsOf(before), originsOf(after)) ? [] : [hostService]),
          ]
        : ['*'],
    )
  }

  /**
   * Lists the running proxies with an upstream that the change now refuses. Services that a proxy has called by name count as its
   * upstreams.
   */
  refused(streams: readonly ProxyStream[], by: Authorizer): OpenAccess[] {
    const created = this.#changes.flatMap(({ before, after }) => (after && !before ? after.name : []))
    return [
      ...created.map(peer => ({
        Text: `every call to ${peersText(peer)} that imported-services/${peer} does not list.`,
        Advice: 'To see the list: isthmus import',
      })),
      ...this.#losses(streams)
        .filter(({ stream }) => by.allows('service', 'read', stream.service))
        .map(({ stream: { service: caller }, target }) => ({
          Text: `${caller} has ${shown(target)} as an upstream, or has called it recently.`,
          Advice: `To allow it: ${importCommand(caller, target)}`,
        })),
    ]
  }

  open(streams: readonly ProxyStream[]): OpenAccess[] {
    const hosts = importedHosts(this.#after)
    const envoys = new Set(this.#losses(streams).flatMap(({ stream }) => (stream.isEnvoy ? stream.service : [])))
    return [
      ...this.#changes.flatMap(({ before, after }) => (!before ? [] : after ? this.#stillAllowed(before, after) : this.#unlisted(before))),
      ...importedHosts(this.#before)
        .filter(({ host }) => !hosts.some(each => each.host === host) && !serviceOfHost(hosts, host))
        .map(({ host, service, peer }) => ({
          Text: `${host} no longer leads to ${peer}, so apps resolve it by DNS, outside the mesh.`,
          Advice: `To refuse calls to it instead${this.#after.some(each => each.name === peer) ? '' : `, and all other calls to ${peer}`}: isthmus import ${shellWord(shown({ service, peer }))} --host ${shellWord(host)}`,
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

  /** Lists the remaining grants that overlap a removed grant, and so still allow some of its calls. */
  #stillAllowed(before: ImportedServices, after: ImportedServices): OpenAccess[] {
    const lost = lostGrants(before, after)
    return grantsOf(after)
      .filter(kept => lost.some(({ name, caller }) => servicesOverlap(kept.name, name) && servicesOverlap(kept.caller, caller)))
      .map(({ name, caller }) => ({
        Text: `${caller === '*' ? 'every local service' : caller} may call ${name}@${after.name}.`,
        Advice: `To end it: isthmus unimport ${shellWord(`${name}@${after.name}`)} --for ${shellWord(caller)}`,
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
        Advice: `To refuse them all: isthmus unimport --peer ${shellWord(peer)}`,
      },
    ]
  }
}

function peersText(peer: string): string {
  return peer === '*' ? 'a peer without an entry of its own' : peer
}

function grantsOf({ services }: ImportedServices): { name: string; caller: string }[] {
  return services.flatMap(({ name, callers }) => callers.map(caller => ({ name, caller })))
}

function originsOf({ services }: ImportedServices): string[] {
  return services.flatMap(({ name, allowedOrigins = [] }) => allowedOrigins.map(origin => `${name} ${origin}`))
}

function lostGrants(before: ImportedServices, after: ImportedServices): { name: string; caller: string }[] {
  const kept = new Set(grantsOf(after).map(each => JSON.stringify(each)))
  return grantsOf(before).filter(each => !kept.has(JSON.stringify(each)))
}
