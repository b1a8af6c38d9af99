/**
 * An Envoy that rejects a listener or a route table keeps the previous version. If the two versions admit different callers, the previous
 * one must not stay in use. This class then closes the resource, by removing the listener or emptying the route table, until there is a new
 * version to try.
 */
import { isDeepStrictEqual } from 'node:util'
import { passThrough } from '../../../mesh/envoy/capture.ts'
import type { Versioned } from '../../../wire/envoy/discovery.ts'

export type Sent = Pick<Versioned, 'name' | 'version' | 'json'>

export class StaleGuards {
  /** The resources that the Envoy uses, by name. Only the version is known for those from an earlier stream. */
  readonly #active = new Map<string, Pick<Versioned, 'version' | 'json'>>()
  /** The rejected version of each closed resource. */
  readonly #closed = new Map<string, string>()
  readonly #emptyTable: ((name: string) => Versioned) | undefined

  /** Pass `emptyTable` to guard route tables. Without it, the guarded resources are listeners. */
  constructor(held: Readonly<Record<string, string>>, emptyTable?: (name: string) => Versioned) {
    for (const [name, version] of Object.entries(held)) this.#active.set(name, { version })
    this.#emptyTable = emptyTable
  }

  answered(sent: readonly Sent[], error: string | undefined): void {
    // Envoy applies each listener of a response separately, and its NACK names the ones that it rejects.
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

  /** Returns the resources to send instead of `wanted`: closed listeners are left out, and closed route tables are empty. */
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
    // In a route table, any change can alter which rules apply to a request, so every table with rules counts as different.
    return this.#emptyTable ? before.length + now.length > 0 : !isDeepStrictEqual(before, now)
  }
}

/**
 * Collects the parts of a resource that control access: intentions, JWT rules, TLS settings, the server names that a gateway accepts, and
 * the mTLS bypasses of a transparent sidecar.
 */
function guardsOf(json: unknown): unknown[] {
  if (typeof json !== 'object' || json === null) return []
  const type = (json as Record<string, unknown>)['@type']
  const isOpening = 'destination_port' in json || ('cluster' in json && json.cluster === passThrough)
  if (isOpening || 'server_names' in json || (typeof type === 'string' && /\.(?:rbac|jwt_authn|tls)\.v3\./.test(type))) return [json]
  return Object.values(json).flatMap(guardsOf)
}
