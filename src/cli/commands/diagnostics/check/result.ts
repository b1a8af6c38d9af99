/** A line of `isthmus check`. */
import { type AdviceText, withCommands } from '../../../../lib/text/advice.ts'
import { listed } from '../../../../lib/text/listed.ts'
import type { Problem } from '../../../../mesh/diagnostics/traffic-summary.ts'

export interface Result {
  State: 'ok' | 'warning' | 'failed'
  Text: string
  Next?: AdviceText | undefined
}

const maxNamed = 5

export const ok = (Text: string): Result => ({ State: 'ok', Text })
export const warning = (Text: string, Next?: AdviceText): Result => ({ State: 'warning', Text, Next })
export const failed = (Text: string, Next?: AdviceText): Result => ({ State: 'failed', Text, Next })

export function resultOf({ severity, text, advice, commands }: Problem): Result {
  return (severity === 'critical' ? failed : warning)(text, withCommands(advice, commands))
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
