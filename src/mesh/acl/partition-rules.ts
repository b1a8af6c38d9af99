/**
 * Selects the rules of a policy that apply in one admin partition. Rules outside `partition` blocks apply in the policy's own partition.
 * Among rules for the same name, the more specific block wins: first an exact partition name, then the longer prefix.
 */
import { nameKey } from '../names/service-name.ts'
import type { AccessLevel } from './authorizer.ts'
import { mergedLevel } from './rule-index.ts'
import type { NamedRule, PartitionRules, PlainResource, PolicyRules } from './rules.ts'

export function isAbout({ name, prefix }: PartitionRules, partition: string): boolean {
  return prefix ? partition.startsWith(name) : partition === name
}

/** `isHome` is true if the policy belongs to `partition`. The result has no `partitions`. */
export function rulesIn(policy: PolicyRules, partition: string, isHome: boolean): PolicyRules {
  const blocks = (policy.partitions ?? []).filter(each => isAbout(each, partition))
  const ranked = blocks.map(({ name, prefix, rules }) => ({ rank: prefix ? name.length : Infinity, rules }))
  if (isHome) ranked.push({ rank: Infinity, rules: policy })
  const best = new Map<string, number>()
  const note = (key: string, rank: number) => best.set(key, Math.max(rank, best.get(key) ?? 0))
  for (const { rank, rules } of ranked) {
    for (const resource of Object.keys(rules.plain)) note(resource, rank)
    for (const rule of rules.named) note(keyOf(rule), rank)
  }
  const result: PolicyRules = { plain: {}, named: [] }
  for (const { rank, rules } of ranked) {
    for (const [resource, level] of plainOf(rules)) {
      if (best.get(resource) === rank) result.plain[resource] = mergedLevel(result.plain[resource], level)
    }
    result.named.push(...rules.named.filter(rule => best.get(keyOf(rule)) === rank))
  }
  return result
}

/** Serializes rules without `partitions` as the JSON text of a policy. */
export function rulesText({ plain, named }: PolicyRules): string {
  const blocks: Record<string, object[]> = {}
  for (const { resource, prefix, name, level, intentions } of named) {
    ;(blocks[`${resource}${prefix ? '_prefix' : ''}`] ??= []).push({ [name]: { policy: level, intentions } })
  }
  return JSON.stringify({ ...plain, ...blocks })
}

function plainOf({ plain }: PolicyRules): [PlainResource, AccessLevel][] {
  return Object.entries(plain) as [PlainResource, AccessLevel][]
}

function keyOf({ resource, prefix, name }: NamedRule): string {
  return `${resource} ${prefix} ${resource === 'key' || resource === 'event' ? name : nameKey(name)}`
}
