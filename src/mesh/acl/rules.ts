/**
 * Parses the rules of a policy, in HCL or JSON. Unknown resources and members are ignored, as in Consul, and reported, because a misspelt `deny` has
 * no effect. Errors about wrong levels have Consul's text, which clients match.
 */
import { parseHcl } from '../../lib/text/hcl.ts'
import { duplicateKeys } from '../../lib/text/json-keys.ts'
import { isObject } from '../../lib/shape.ts'
import type { AccessLevel, Resource } from './authorizer.ts'
import { mergedLevel } from './rule-index.ts'

/** Resources without names. */
export type PlainResource = 'acl' | 'keyring' | 'mesh' | 'operator' | 'peering'
/** Resources with names. The level for intentions is a member of `service` rules. */
export type NamedResource = Exclude<Resource, PlainResource | 'intention'>

export interface NamedRule {
  resource: NamedResource
  name: string
  /** Applies to every name with this prefix. */
  prefix: boolean
  level: AccessLevel
  /** Service rules only: the access level for intentions with this service as destination. */
  intentions?: AccessLevel
}

export interface PolicyRules {
  plain: Partial<Record<PlainResource, AccessLevel>>
  named: NamedRule[]
  /** Rules in `partition` blocks; absent if the policy has none. */
  partitions?: PartitionRules[]
}

export interface PartitionRules {
  name: string
  prefix: boolean
  rules: PolicyRules
}

export type ParsedRules =
  /** `ignored` describes the parts that have no effect, and `unknown` those among them that have an unknown word. */
  { ok: true; rules: PolicyRules; ignored: string[]; unknown: string[] } | { ok: false; problem: string; detail?: string }

const plainResources: readonly PlainResource[] = ['acl', 'keyring', 'operator', 'mesh', 'peering']

/** Describes an invalid rule as Consul does: its type and members. */
const shown: Record<NamedResource, { type: string; name: string; intentions?: true; enterprise?: true }> = {
  agent: { type: 'AgentRule', name: 'Node' },
  key: { type: 'KeyRule', name: 'Prefix', enterprise: true },
  node: { type: 'NodeRule', name: 'Name', enterprise: true },
  service: { type: 'ServiceRule', name: 'Name', intentions: true, enterprise: true },
  session: { type: 'SessionRule', name: 'Node' },
  event: { type: 'EventRule', name: 'Event' },
  query: { type: 'PreparedQueryRule', name: 'Prefix' },
  identity: { type: 'IdentityRule', name: 'Name', enterprise: true },
}
const namedResources = Object.keys(shown) as NamedResource[]

class Refusal extends Error {
  /** A sentence for people, where the message is Consul's dump of the rule. */
  readonly detail: string | undefined

  constructor(message: string, detail?: string) {
    super(message)
    this.detail = detail
  }
}

export function parseRules(text: string): ParsedRules {
  try {
    const ignored: Ignored = { unknown: [], other: [] }
    return {
      ok: true,
      rules: rulesOf(read(text), 'policy', ignored),
      ignored: [...ignored.unknown, ...ignored.other],
      unknown: ignored.unknown,
    }
  } catch (error) {
    if (error instanceof Refusal) return { ok: false, problem: error.message, ...(error.detail && { detail: error.detail }) }
    throw error
  }
}

type Ignored = Record<'unknown' | 'other', string[]>

function rulesOf(source: Record<string, unknown>, within: 'policy' | 'partition' | 'namespace', ignored: Ignored): PolicyRules {
  const rules: PolicyRules = { plain: {}, named: [] }
  const { plain, named } = rules
  const given = new Set<string>()
  for (const [key, value] of Object.entries(source)) {
    const resource = key.toLowerCase()
    if (isPlain(resource)) {
      if (given.has(resource)) throw unreadable(`${resource} is given twice`)
      given.add(resource)
      const level = plainLevel(resource, value)
      if (level !== undefined) plain[resource] = mergedLevel(plain[resource], level)
    } else if (within === 'policy' && /^partition(?:_prefix)?$/.test(resource)) {
      for (const { name, prefix, body } of namedBlocks(resource, value))
        (rules.partitions ??= []).push({ name, prefix, rules: rulesOf(body, 'partition', ignored) })
    } else if (within !== 'namespace' && /^namespace(?:_prefix)?$/.test(resource)) {
      for (const { name, prefix, body } of namedBlocks(resource, value)) {
        const inner = (prefix ? 'default'.startsWith(name) : name === 'default') ? rulesOf(body, 'namespace', ignored) : undefined
        if (!inner) ignored.other.push(`${resource} ${JSON.stringify(name)} matches no namespace; the only one is default`)
        for (const [each, level] of Object.entries(inner?.plain ?? {}) as [PlainResource, AccessLevel][]) {
          // In Consul, a rule without a name in a namespace block covers only that namespace. Here it would cover the whole partition or
          // cluster, so it is applied only if it denies.
          if (level === 'deny') plain[each] = level
          else ignored.other.push(`${each} = "${level}" in a namespace block grants nothing; write it outside of the block`)
        }
        named.push(...(inner?.named ?? []))
      }
    } else named.push(...namedRules(key, value, ignored))
  }
  return rules
}

function namedBlocks(form: string, value: unknown): { name: string; prefix: boolean; body: Record<string, unknown> }[] {
  const example = `${form} "NAME" { service_prefix "" { policy = "read" } }`
  const prefix = form.endsWith('_prefix')
  return blocks(value, example).flatMap(block =>
    Object.entries(block).flatMap(([name, bodies]) => blocks(bodies, example).map(body => ({ name: name.toLowerCase(), prefix, body }))),
  )
}

function unreadable(why: string): Refusal {
  return new Refusal(`Failed to parse ACL rules: ${why}`)
}

function read(text: string): Record<string, unknown> {
  if (!text.trimStart().startsWith('{')) {
    const parsed = parseHcl(text)
    if (!parsed.ok) throw unreadable(parsed.message)
    return parsed.value
  }
  let value: unknown
  try {
    value = JSON.parse(text)
  } catch (error) {
    throw unreadable((error as Error).message)
  }
  const [twice] = duplicateKeys(text)
  if (twice) throw unreadable(`line ${twice.line}: ${twice.path} is given twice`)
  return value as Record<string, unknown>
}

function isPlain(resource: string): resource is PlainResource {
  return (plainResources as readonly string[]).includes(resource)
}

function plainLevel(resource: PlainResource, value: unknown): AccessLevel | undefined {
  if (typeof value !== 'string') throw unreadable(`${resource} takes a level: ${resource} = "read"`)
  if (value === '') return undefined
  const level = levelOf(value, false)
  if (level === undefined) throw new Refusal(`Invalid ${resource} policy: ${JSON.stringify(value)}`)
  return level
}

/** Levels are case-insensitive. */
function levelOf(text: string, list: boolean): AccessLevel | undefined {
  const level = text.toLowerCase()
  if (level === 'read' || level === 'write' || level === 'deny' || (level === 'list' && list)) return level
  return undefined
}

function namedRules(key: string, value: unknown, ignored: Ignored): NamedRule[] {
  const form = key.toLowerCase()
  const prefix = form.endsWith('_prefix')
  const resource = namedResources.find(each => each === (prefix ? form.slice(0, -'_prefix'.length) : form))
  if (resource === undefined) {
    const all = [...plainResources, ...namedResources.map(each => `${each}[_prefix]`)].join(', ')
    ignored.unknown.push(`${JSON.stringify(key)} is not an ACL resource; use one of: ${all}`)
    return []
  }
  const example = `${form} "NAME" { policy = "read" }`
  return blocks(value, example).flatMap(block =>
    Object.entries(block).flatMap(([name, body]) =>
      blocks(body, example).map(each => namedRule({ resource, prefix, name }, each, ignored)),
    ),
  )
}

/** HCL returns a single block as a map, and repeated blocks as a list. */
function blocks(value: unknown, example: string): Record<string, unknown>[] {
  const list = Array.isArray(value) ? (value as unknown[]) : [value]
  if (!list.every(isObject)) throw unreadable(`a rule is written ${example}`)
  return list
}

function namedRule(
  { resource, prefix, name }: Pick<NamedRule, 'resource' | 'prefix' | 'name'>,
  body: Record<string, unknown>,
  ignored: Ignored,
): NamedRule {
  const { type, name: nameMember, enterprise, intentions: hasIntentions } = shown[resource]
  const form = `${resource}${prefix ? '_prefix' : ''}`
  const members = { policy: '', intentions: '' }
  for (const [key, value] of Object.entries(body)) {
    const member = key.toLowerCase()
    if (member !== 'policy' && !(member === 'intentions' && hasIntentions)) {
      ignored.unknown.push(
        `${form} ${JSON.stringify(name)} has no member ${JSON.stringify(key)}; it takes policy${hasIntentions ? ' and intentions' : ''}`,
      )
      continue
    }
    if (typeof value !== 'string' && typeof value !== 'number' && typeof value !== 'boolean')
      throw unreadable(`${form} ${JSON.stringify(name)}: ${member} takes a level, such as "read"`)
    members[member] = String(value)
  }
  const problem = (member: keyof typeof members) => {
    const fields = [`${nameMember}:${JSON.stringify(name)}`, `Policy:${JSON.stringify(members.policy)}`]
    if (hasIntentions) fields.push(`Intentions:${JSON.stringify(members.intentions)}`)
    if (enterprise) fields.push('EnterpriseRule:acl.EnterpriseRule{}')
    const levels = `"read", ${resource === 'key' ? '"list", ' : ''}"write" or "deny"`
    return new Refusal(
      `Invalid ${form}${member === 'policy' ? '' : ' intentions'} policy: &acl.${type}{${fields.join(', ')}}`,
      `The rule ${form} ${JSON.stringify(name)} has ${member} = ${JSON.stringify(members[member])}. Write ${levels}.`,
    )
  }
  const level = levelOf(members.policy, resource === 'key')
  if (level === undefined) throw problem('policy')
  if (members.intentions === '') return { resource, name, prefix, level }
  const intentions = levelOf(members.intentions, false)
  if (intentions === undefined) throw problem('intentions')
  return { resource, name, prefix, level, intentions }
}
