/**
 * Compiles the rules of several policies into one authorizer. Policies have no order: among rules for the same name, `deny` overrides
 * `write`, `write` overrides `list`, and `list` overrides `read`. Where no rule matches, the default policy decides, except for the `acl`
 * resource, which is denied.
 */
import { nameKey } from '../names/service-name.ts'
import type { Access, AccessLevel, Authorizer, Resource } from './authorizer.ts'
import { grants, RuleIndex, mergedLevel } from './rule-index.ts'
import type { NamedResource, PlainResource, PolicyRules } from './rules.ts'

export type DefaultPolicy = 'allow' | 'deny'

/** The name by which rules are compared. Only names of keys and events are case-sensitive. */
function folded(resource: Resource, name: string): string {
  return resource === 'key' || resource === 'event' ? name : nameKey(name)
}

/** The caller must pass a different `id` whenever the rules or the default policy differ. */
export function compileRules(id: string, policies: readonly PolicyRules[], defaultPolicy: DefaultPolicy): Authorizer {
  const merged = new Map<NamedResource, Merged>()
  const plain: Partial<Record<PlainResource, AccessLevel>> = {}
  for (const policy of policies) {
    for (const [resource, level] of Object.entries(policy.plain) as [PlainResource, AccessLevel][]) {
      plain[resource] = mergedLevel(plain[resource], level)
    }
    for (const { resource, name, prefix, level, intentions } of policy.named) {
      const rules = merged.get(resource) ?? { exact: new Map(), prefix: new Map() }
      merged.set(resource, rules)
      const group = prefix ? rules.prefix : rules.exact
      const key = folded(resource, name)
      const before = group.get(key)
      group.set(key, {
        level: mergedLevel(before?.level, level),
        intentions: intentions === undefined ? before?.intentions : mergedLevel(before?.intentions, intentions),
      })
    }
  }
  const named = new Map<Resource, RuleIndex>()
  for (const [resource, rules] of merged)
    named.set(
      resource,
      indexOf(rules, each => each.level),
    )
  const services = merged.get('service')
  if (services) named.set('intention', indexOf(services, intentionLevel))
  return new CompiledRules(id, plain, named, defaultPolicy === 'allow')
}

interface MergedRule {
  level: AccessLevel
  intentions: AccessLevel | undefined
}

interface Merged {
  exact: Map<string, MergedRule>
  prefix: Map<string, MergedRule>
}

/**
 * Returns the access level that a `service` rule gives for the service's intentions. They are readable if the service is; writing them
 * needs an explicit `intentions` level.
 */
function intentionLevel({ level, intentions }: MergedRule): AccessLevel {
  return intentions ?? (level === 'deny' ? 'deny' : 'read')
}

function indexOf(rules: Merged, level: (rule: MergedRule) => AccessLevel): RuleIndex {
  const levels = (group: Map<string, MergedRule>) => new Map([...group].map(([name, rule]) => [name, level(rule)]))
  return new RuleIndex(levels(rules.exact), levels(rules.prefix))
}

class CompiledRules implements Authorizer {
  readonly id: string
  readonly #plain: Readonly<Partial<Record<PlainResource, AccessLevel>>>
  readonly #named: ReadonlyMap<Resource, RuleIndex>
  readonly #default: boolean

  constructor(
    id: string,
    plain: Partial<Record<PlainResource, AccessLevel>>,
    named: ReadonlyMap<Resource, RuleIndex>,
    defaultDecision: boolean,
  ) {
    this.id = id
    this.#plain = plain
    this.#named = named
    this.#default = defaultDecision
  }

  allows(resource: Resource, access: Access, name = ''): boolean {
    switch (resource) {
      case 'acl':
      case 'keyring':
      case 'operator':
      case 'mesh':
      case 'peering':
        return this.#plainly(resource, access)
      case 'intention':
        if (name === '*') return access === 'read' ? this.allowsAny(resource, access) : this.allowsAll(resource, access)
    }
    const level = this.#named.get(resource)?.level(folded(resource, name))
    return level === undefined ? this.#default : grants(level, access)
  }

  allowsAll(resource: Resource, access: Access, prefix = ''): boolean {
    return isPlain(resource)
      ? this.#plainly(resource, access)
      : (this.#named.get(resource)?.all(access, folded(resource, prefix)) ?? this.#default)
  }

  allowsAny(resource: Resource, access: Access): boolean {
    return isPlain(resource) ? this.#plainly(resource, access) : (this.#named.get(resource)?.any(access) ?? this.#default)
  }

  rulesWithin(resource: Resource, prefix: string): { name: string; isPrefix: boolean }[] {
    return this.#named.get(resource)?.within(folded(resource, prefix)) ?? []
  }

  /** Authorizes a resource without names. `mesh` and `peering` fall back to the `operator` rule if they have no rule of their own. */
  #plainly(resource: PlainResource, access: Access): boolean {
    const own = this.#plain[resource]
    const level = own ?? (resource === 'mesh' || resource === 'peering' ? this.#plain.operator : undefined)
    if (level !== undefined) return grants(level, access)
    // A caller that may write tokens can get every permission, so the default policy never allows it.
    return resource !== 'acl' && this.#default
  }
}

function isPlain(resource: Resource): resource is PlainResource {
  return resource === 'acl' || resource === 'keyring' || resource === 'operator' || resource === 'mesh' || resource === 'peering'
}
