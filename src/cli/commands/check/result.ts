/** A line of `isthmus check`. */
import { listed } from '../../../lib/text/listed.ts'
import type { Problem } from '../../../mesh/records/traffic-summary.ts'

export interface Result {
  State: 'ok' | 'warning' | 'failed'
  Text: string
  Next?: string | undefined
}

const maxNamed = 5

export const ok = (Text: string): Result => ({ State: 'ok', Text })
export const warning = (Text: string, Next?: string): Result => ({ State: 'warning', Text, Next })
export const failed = (Text: string, Next?: string): Result => ({ State: 'failed', Text, Next })

export function resultOf({ severity, text, advice }: Problem): Result {
  return (severity === 'critical' ? failed : warning)(text, advice)
}

export function listedOnce(names: readonly string[]): string {
  return listed([...new Set(names)], maxNamed)
}

/** Groups the items by key. The groups are in the order of their first items. */
export function groupsOf<T>(items: readonly T[], keyOf: (item: T) => unknown): [T, ...T[]][] {
  const groups = new Map<unknown, [T, ...T[]]>()
  for (const item of items) {
    const key = keyOf(item)
    if (groups.has(key)) groups.get(key)!.push(item)
    else groups.set(key, [item])
  }
  return [...groups.values()]
}
