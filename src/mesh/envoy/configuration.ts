/** All xDS resources of one Envoy. A resource whose inputs are the same objects as last time is reused, so it is not encoded again. */
import type { Self } from '../snapshot/snapshot.ts'
import type { Json, ResourceType } from './forms.ts'

/** The facts and functions that the caller must supply to a translation. */
export interface Surroundings {
  /** The CAs that verify a key server without a `TrustedCA`, as PEM. */
  publicRoots(): string
  /** Whether the text is a JWKS with at least one key. Envoy rejects a listener with any other key set. */
  hasKeys(jwks: string): boolean
  /**
   * Parses an operator's JSON as the message `typeName`, and returns it with the field names that this folder uses. Throws if it is
   * invalid.
   */
  read(typeName: string, text: string): Json
  /** A short hash of the value's JSON. */
  digest(value: unknown): string
  /** The known addresses of each Destination with a host name, by `host:port`. */
  destinations?: ReadonlyMap<string, readonly string[]>
  /** Returns the source address for a service's app on loopback, if partners call it. */
  partnerSource?(self: Self): string | undefined
  /** True if the Envoy was started to bind upstream ports without SO_REUSEPORT, so that it cannot share a port with another process. */
  hasExclusivePorts?: boolean
  /** The Envoy's RBAC filter joins the values of a repeated header before it compares them (CVE-2026-26308). */
  joinsHeaders?: boolean
}

interface Made {
  from: readonly unknown[]
  json: Json
}

export class Configuration {
  readonly around: Surroundings
  /** Settings that could not be used, for the log. */
  readonly problems = new Set<string>()
  readonly #made = new Map<ResourceType, Map<string, Made>>()
  #before: Configuration | undefined

  constructor(around: Surroundings, before?: Configuration) {
    this.around = around
    this.#before = before
    // Keep only the previous configuration, not the whole history.
    if (before) before.#forget()
  }

  /** `from` must list everything that `make` depends on. Without `from`, the resource is rebuilt every time. */
  add(type: ResourceType, name: string, make: () => Json, from?: readonly unknown[]): void {
    const known = from && this.#before && this.#before.#made.get(type)?.get(name)
    const isSame = known && known.from.length === from.length && known.from.every((each, i) => each === from[i])
    if (!this.#made.has(type)) this.#made.set(type, new Map())
    this.#made.get(type)!.set(name, isSame ? known : { from: from ?? [{}], json: make() })
  }

  has(type: ResourceType, name: string): boolean {
    return this.#made.get(type)?.has(name) === true
  }

  /** Adds a finished resource and compares it by its JSON. Use this for a resource that is cheap to build and has many inputs. */
  put(type: ResourceType, json: Json): void {
    this.add(type, json['name'] as string, () => json, [JSON.stringify(json)])
  }

  /** Rebuilds each resource whose only input is a key of `replaced`, using that key's value as the new input. */
  remake<T>(type: ResourceType, replaced: ReadonlyMap<T, T>, make: (name: string, from: T) => Json): void {
    const made = this.#made.get(type)
    for (const [name, { from }] of made ?? []) {
      const now = replaced.get(from[0] as T)
      if (now !== undefined) made!.set(name, { from: [now], json: make(name, now) })
    }
  }

  *all(type: ResourceType): Iterable<[name: string, json: Json]> {
    for (const [name, { json }] of this.#made.get(type) ?? []) yield [name, json]
  }

  #forget(): void {
    this.#before = undefined
  }
}
