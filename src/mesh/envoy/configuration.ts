/** All resources of one Envoy. What is made from the same objects as last time is the same object, and is not encoded again. */
import type { Json, ResourceType } from './forms.ts'

interface Made {
  from: readonly unknown[]
  json: Json
}

export class Configuration {
  readonly #made = new Map<ResourceType, Map<string, Made>>()
  #before: Configuration | undefined

  constructor(before?: Configuration) {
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

  *all(type: ResourceType): Iterable<[name: string, json: Json]> {
    for (const [name, { json }] of this.#made.get(type) ?? []) yield [name, json]
  }

  #forget(): void {
    this.#before = undefined
  }
}
