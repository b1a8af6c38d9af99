/**
 * Subscriptions to the services that a sidecar calls by name, without a registered upstream. The sidecar sends the names with its snapshot
 * request, and gets a `name` resource for each. Later it sends only changes, each with the latest `namesKey` from the snapshot stream. If
 * the agent sends no key or refuses a change, the sidecar requests the snapshot again.
 */
import * as z from 'zod'

export const namesHeader = 'x-isthmus-names'

export const nameLimits = { count: 1024, nameLength: 320, headerLength: 48 * 1024, changeBytes: 256 * 1024 } as const

const nameList = z.array(z.string().max(nameLimits.nameLength)).max(nameLimits.count)

/** `key` is a single-use secret that was sent on the stream. The `sync` line that completes the change carries the next key. */
export const NameChange = z.object({ key: z.string().max(64), add: nameList, drop: nameList })
export type NameChange = z.infer<typeof NameChange>

export const namesRefusal = 'no snapshot stream accepts this change of names; request the snapshot again with all names'

/**
 * Returns the change from `before` to `after`, or undefined if there is none. A name that the agent has not answered is added again,
 * because a client agent may have dropped it when it was at its limit of names.
 */
export function nameChange(
  key: string,
  before: ReadonlySet<string>,
  after: ReadonlySet<string>,
  isAnswered: (name: string) => boolean = () => true,
): NameChange | undefined {
  const add = [...after].filter(name => !before.has(name) || !isAnswered(name))
  const drop = [...before].filter(name => !after.has(name))
  return add.length + drop.length === 0 ? undefined : { key, add, drop }
}

/** Returns false and changes nothing if the change contradicts `names`, or would exceed the limit. */
export function applyNameChange(names: Set<string>, { add, drop }: NameChange): boolean {
  const isConsistent = new Set([...add, ...drop]).size === add.length + drop.length && drop.every(name => names.has(name))
  if (!isConsistent || names.size + add.filter(name => !names.has(name)).length - drop.length > nameLimits.count) return false
  for (const name of drop) names.delete(name)
  for (const name of add) names.add(name)
  return true
}

/** The first distinct names that fit the limits. */
export function withinNameLimits(names: Iterable<string>): string[] {
  let length = 0
  return [...new Set(names)]
    .filter(name => name.length <= nameLimits.nameLength && (length += encodedLength(name) + 1) <= nameLimits.headerLength)
    .slice(0, nameLimits.count)
}

/** Returns `encodeNames([name]).length`, but faster for the usual names and addresses. */
function encodedLength(name: string): number {
  let length = name.length + 1
  for (let i = 0; i < name.length; i++) {
    const code = name.charCodeAt(i)
    if (code > 127) return encodeNames([name]).length
    length += escapeLengths[code]!
  }
  return length
}

const escapeLengths = Array.from({ length: 128 }, (_, code) => encodeNames([String.fromCharCode(code)]).length - 2)

function encodeNames(names: readonly string[]): string {
  return new URLSearchParams(names.map(name => [name, ''] as [string, string])).toString()
}

export function namesHeaders(names: readonly string[]): Record<string, string> {
  return names.length === 0 ? {} : { [namesHeader]: encodeNames(names) }
}

export function parseNames(header: string | undefined): string[] {
  return withinNameLimits(new URLSearchParams(header).keys())
}
