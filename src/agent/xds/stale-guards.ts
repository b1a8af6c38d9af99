/**
 * An Envoy that rejects a listener or a route table keeps the former one. If the two differ in who is let in, the former one must not stay: the
 * listener is removed, or the table emptied, until there is another version to try.
 */
import { isDeepStrictEqual } from 'node:util'
import { passThrough } from '../../mesh/envoy/capture.ts'
import type { Versioned } from '../../wire/envoy/discovery.ts'

export type Sent = Pick<Versioned, 'name' | 'version' | 'json'>

export class StaleGuards {
  /** What the Envoy uses, by name. Only the version is known of a resource from an earlier stream. */
  readonly #active = new Map<string, Pick<Versioned, 'version' | 'json'>>()
  /** The rejected version of each closed resource. */
  readonly #closed = new Map<string, string>()
  readonly #emptyTable: ((name: string) => Versioned) | undefined

  /** Without `emptyTable`, the resources are listeners. */
  constructor(held: Readonly<Record<string, string>>, emptyTable?: (name: string) => Versioned) {
    for (const [name, version] of Object.entries(held)) this.#active.set(name, { version })
    this.#emptyTable = emptyTable
  }

  answered(sent: readonly Sent[], error: string | undefined): void {
    // Envoy applies each listener of a response by itself, and names those that it rejects.
    const named = sent.filter(({ name }) => error?.includes(`${name}: `))
    const rejected = new Set(error === undefined || named.length > 0 ? named : sent)
    for (const resource of sent) {
      if (!rejected.has(resource)) this.#active.set(resource.name, resource)
      else if (this.#differs(resource)) this.#closed.set(resource.name, resource.version)
    }
  }

  isClosed(name: string): boolean {
    return this.#closed.has(name)
  }

  /** What the Envoy is to have in place of `wanted`. */
  apply(wanted: ReadonlyMap<string, Versioned>): ReadonlyMap<string, Versioned> {
    for (const [name, { version }] of this.#active) {
      const resource = wanted.get(name)
      if (resource === undefined) this.#active.delete(name)
      else if (resource.version === version) this.#active.set(name, resource)
    }
    if (this.#closed.size === 0) return wanted
    const served = new Map(wanted)
    for (const [name, version] of this.#closed) {
      if (wanted.get(name)?.version !== version) this.#closed.delete(name)
      else if (this.#emptyTable) served.set(name, this.#emptyTable(name))
      else served.delete(name)
    }
    return served
  }

  #differs({ name, json }: Sent): boolean {
    const [before, now] = [guardsOf(this.#active.get(name)?.json), guardsOf(json)]
    // In a table, the match of each route decides which rules apply.
    return this.#emptyTable ? before.length + now.length > 0 : !isDeepStrictEqual(before, now)
  }
}

/** Intentions, JWT rules, TLS settings, the server names that a gateway accepts, and the ways past mTLS of a transparent sidecar. */
function guardsOf(json: unknown): unknown[] {
  if (typeof json !== 'object' || json === null) return []
  const type = (json as Record<string, unknown>)['@type']
  const isOpening = 'destination_port' in json || ('cluster' in json && json.cluster === passThrough)
  if (isOpening || 'server_names' in json || (typeof type === 'string' && /\.(?:rbac|jwt_authn|tls)\.v3\./.test(type))) return [json]
  return Object.values(json).flatMap(guardsOf)
}
