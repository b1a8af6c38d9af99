/**
 * A delta is a line of a snapshot stream that leaves out the items at both ends of a resource's lists which the previous version has, too.
 * A sidecar's `self` and `intentions` list every peer, so without deltas one share would resend them all.
 */
import * as z from 'zod'
import { commonEnds, spliced } from '../../lib/collections/json-versions.ts'
import type { Resource, SnapshotLine } from '../../mesh/snapshot/snapshot.ts'

/** Header in the snapshot request of a proxy that reads deltas. A client agent does not forward it, because it caches whole lines. */
export const deltasHeader = 'x-isthmus-deltas'

/**
 * The resource kinds that may be sent as deltas. A delta needs the receiver to hold the previous version exactly, so do not add a kind that
 * snapshot-text.ts leaves out.
 */
const kindsWithDeltas = new Set<SnapshotLine['kind']>(['self', 'intentions'])
const limits = { leastKeptItems: 16, maxItems: 100_000 } as const

const count = z.number().int().min(0)
export const Delta = z.object({
  /** The version of the resource that the kept items come from. */
  base: z.string(),
  /** For each shortened list of the value: how many items of the base come before and after the sent ones. */
  kept: z.record(z.string(), z.tuple([count, count])),
})
export type Delta = z.infer<typeof Delta>

type Members = Record<string, unknown>

/** Shortens the lines of one stream. Every returned line must be sent, in order. */
export class DeltaWriter {
  readonly #sent = new Map<string, Resource>()

  shorten(line: SnapshotLine): SnapshotLine & { delta?: Delta } {
    if (line.kind === 'sync' || !kindsWithDeltas.has(line.kind)) return line
    const key = `${line.kind}/${line.name}`
    const base = this.#sent.get(key)
    if (line.value === null) this.#sent.delete(key)
    else this.#sent.set(key, line)
    if (!base || line.value === null) return line
    const value: Members = { ...line.value }
    const kept: Delta['kept'] = {}
    for (const [name, list] of Object.entries(value)) {
      const old = (base.value as Members)[name]
      if (!Array.isArray(list) || !Array.isArray(old)) continue
      const [head, tail] = commonEnds(old, list)
      if (head + tail < limits.leastKeptItems) continue
      kept[name] = [head, tail]
      value[name] = list.slice(head, list.length - tail)
    }
    return Object.keys(kept).length === 0 ? line : Object.assign({}, line, { value, delta: { base: base.version, kept } })
  }
}

/** Completes the decoded resource of a delta. Throws unless `base` is the version that the delta was made from. */
export function withKeptItems(resource: Resource, delta: Delta, base: Resource | undefined): Resource {
  const problem = (text: string) => new Error(`the delta of ${resource.kind} ${resource.name} ${text}`)
  if (!base?.value || !resource.value || base.version !== delta.base) throw problem('is for another version')
  const [old, value] = [base.value as Members, { ...resource.value } as Members]
  for (const [name, [head, tail]] of Object.entries(delta.kept)) {
    const [before, middle] = [old[name], value[name]]
    // This release does not know the list, and has dropped it from both versions.
    if (before === undefined && middle === undefined) continue
    if (!Array.isArray(before) || !Array.isArray(middle) || head + tail > before.length) throw problem(`does not fit its list ${name}`)
    if (head + tail + middle.length > limits.maxItems) throw problem(`has more than ${limits.maxItems} items`)
    value[name] = spliced(before, [head, tail], middle)
  }
  return { ...resource, value } as Resource
}
