/**
 * Generates the text of a policy that grants the given permissions: one block for each name, with the highest access level that is needed.
 */
import type { AccessLevel, Authorizer } from './authorizer.ts'
import { type Permission, isGranted } from './permission.ts'

interface Rule {
  resource: string
  name: string
  isPrefix: boolean
  level: AccessLevel
  intentions?: AccessLevel
}

const ranks = { deny: 0, read: 1, list: 2, write: 3 } as const
const plain = new Set(['acl', 'keyring', 'mesh', 'operator', 'peering'])

function wider(a: AccessLevel, b: AccessLevel): AccessLevel {
  return ranks[a] >= ranks[b] ? a : b
}

/**
 * `present` is the token's current authorizer. It is needed because a rule for an exact name overrides a prefix rule, so a new rule must
 * not grant less than the token already has.
 */
export function policyFor(permissions: readonly Permission[], present: Authorizer): string {
  const rules = new Map<string, Rule>()
  for (const { resource, access, name = '', of } of permissions.flatMap(each => withOverriding(each, present))) {
    const isPrefix = of !== undefined || (resource === 'intention' && name === '*')
    const isIntention = resource === 'intention'
    const about = isIntention ? 'service' : resource
    const rule: Rule = { resource: about, name: of === 'any' || name === '*' ? '' : name, isPrefix, level: isIntention ? 'read' : access }
    const key = `${about} ${isPrefix} ${rule.name}`
    const before = rules.get(key)
    const intentions = isIntention ? wider(access, before?.intentions ?? 'read') : before?.intentions
    rules.set(key, {
      ...rule,
      level: wider(rule.level, before?.level ?? levelOf(present, rule)),
      ...(intentions !== undefined && { intentions }),
    })
  }
  const all = [...rules.values()]
  return all
    .filter(rule => !all.some(each => covers(each, rule) && !isOverridden(each, rule, present)))
    .map(textOf)
    .toSorted()
    .join('\n')
}

/** A permission for all names also needs each more specific rule of the token to grant it. */
function withOverriding(permission: Permission, present: Authorizer): Permission[] {
  const { resource, access, name = '', of } = permission
  const prefix = resource === 'intention' && name === '*' ? '' : of === 'all' ? name : undefined
  const rules = (prefix !== undefined && present.rulesWithin?.(resource, prefix)) || []
  const needed = rules.map((each): Permission => ({ resource, access, name: each.name, ...(each.isPrefix && { of: 'all' }) }))
  return [permission, ...needed.filter(each => !isGranted(present, each))]
}

/** True if a rule of the token would decide instead of `wide` for the names of `rule`. */
function isOverridden(wide: Rule, rule: Rule, present: Authorizer): boolean {
  const own = present.rulesWithin?.(wide.resource as Permission['resource'], wide.name) ?? []
  return own.some(each => rule.name.toLowerCase().startsWith(each.name.toLowerCase()))
}

function levelOf(present: Authorizer, { resource, name, isPrefix }: Rule): AccessLevel {
  const about = resource as Permission['resource']
  const has = (access: 'read' | 'list' | 'write') =>
    isPrefix ? present.allowsAll(about, access, name) : present.allows(about, access, name)
  return has('write') ? 'write' : about === 'key' && has('list') ? 'list' : has('read') ? 'read' : 'deny'
}

/** True if `wide` is a prefix rule that makes `rule` redundant: it matches the same names and grants at least as much. */
function covers(wide: Rule, rule: Rule): boolean {
  return (
    wide !== rule &&
    wide.isPrefix &&
    wide.resource === rule.resource &&
    rule.name.startsWith(wide.name) &&
    !(rule.isPrefix && rule.name === wide.name) &&
    ranks[wide.level] >= ranks[rule.level] &&
    (rule.intentions === undefined || ranks[wide.intentions ?? 'read'] >= ranks[rule.intentions])
  )
}

function textOf({ resource, name, isPrefix, level, intentions }: Rule): string {
  if (plain.has(resource)) return `${resource} = "${level}"`
  const isWider = intentions !== undefined && ranks[intentions] > ranks.read
  return `${resource}${isPrefix ? '_prefix' : ''} ${JSON.stringify(name)} { policy = "${level}"${isWider ? ` intentions = "${intentions}"` : ''} }`
}
