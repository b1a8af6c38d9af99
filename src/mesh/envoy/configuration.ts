/** All resources of one Envoy. What is made from the same objects as last time is the same object, and is not encoded again. */
import type { Json, ResourceType } from './forms.ts'

/** What a translation needs and cannot compute. */
export interface Surroundings {
  /** The CAs that verify a key server without a `TrustedCA`, as PEM. */
  publicRoots(): string
  /** Whether the text is a key set with a key. Envoy refuses a listener with any other. */
  hasKeys(jwks: string): boolean
  /** Reads an operator's JSON as such a message, and spells its members as they are here. Throws if it is none. */
  read(typeName: string, text: string): Json
  /** A short hash of the value's JSON. */
  digest(value: unknown): string
  /** The known addresses of each Destination with a host name, by `host:port`. */
  destinations?: ReadonlyMap<string, readonly string[]>
  /** The Envoy was started to refuse an upstream port that another process listens on. */
  hasExclusivePorts?: boolean
  /** Its RBAC compares the lines of a repeated header as one text (CVE-2026-26308). */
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
    // Only one step back is kept.
    if (before) before.#forget()
  }

  /** `from` has all that `make` depends on. A resource without it is made each time. */
  add(type: ResourceType, name: string, make: () => Json, from?: readonly unknown[]): void {
    const known = from && this.#before && this.#before.#made.get(type)?.get(name)
    const isSame = known && known.from.length === from.length && known.from.every((each, i) => each === from[i])
    if (!this.#made.has(type)) this.#made.set(type, new Map())
    this.#made.get(type)!.set(name, isSame ? known : { from: from ?? [{}], json: make() })
  }

  has(type: ResourceType, name: string): boolean {
    return this.#made.get(type)?.has(name) === true
  }

  /** For a resource that is cheap to make, and depends on much. */
  put(type: ResourceType, json: Json): void {
    this.add(type, json['name'] as string, () => json, [JSON.stringify(json)])
  }

  /** Makes those resources again that were made from a key of `replaced` alone, from its value. */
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
