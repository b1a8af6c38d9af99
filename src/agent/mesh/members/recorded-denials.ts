/**
 * The format in which servers exchange their ACL denials, including requests that the mode `report` let pass. Each server records only the
 * requests that reach it.
 */
import type { RecordedDenials } from '../../../wire/cluster/server-link.ts'
import type { Denials } from '../../identity/acl/denials.ts'

export type Denied = RecordedDenials['denials'][number]

export function recordedDenials(denials: Denials): RecordedDenials {
  return {
    denials: denials.list().map(each => {
      const certificateUntilMs = denials.certificateOf(each.from)
      const { accessorId, from, request, permission, count, firstMs, lastMs } = each
      const known = { accessorId, from, request, permission, count, firstMs, lastMs }
      return certificateUntilMs === undefined ? known : { ...known, certificateUntilMs }
    }),
    calls: denials.calls(),
  }
}

/** Merges the reports of several servers into one entry for each distinct denial. */
export function mergedDenials(all: readonly RecordedDenials[]): RecordedDenials {
  const denials = new Map<string, Denied>()
  for (const each of all.flatMap(found => found.denials)) {
    const { accessorId, from, permission: { resource, access, name, of } = {} } = each
    const key = JSON.stringify([accessorId, from, resource, access, name, of])
    const known = denials.get(key)
    denials.set(
      key,
      known
        ? {
            ...known,
            count: known.count + each.count,
            firstMs: Math.min(known.firstMs, each.firstMs),
            lastMs: Math.max(known.lastMs, each.lastMs),
          }
        : each,
    )
  }
  const calls = new Map<string, RecordedDenials['calls'][number]>()
  for (const each of all.flatMap(found => found.calls)) {
    const key = `${each.source} ${each.destination}`
    const lastMs = Math.max(calls.get(key)?.lastMs ?? 0, each.lastMs ?? 0)
    calls.set(key, { ...each, ...(lastMs > 0 && { lastMs }) })
  }
  return { denials: [...denials.values()], calls: [...calls.values()] }
}
