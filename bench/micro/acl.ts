/** ACL decisions: one for a token with a single policy, and one for a token with a thousand. */
import { AclTables } from '../../src/agent/identity/acl/acl-tables.ts'
import { AgentTokens } from '../../src/agent/identity/acl/agent-tokens.ts'
import { Denials } from '../../src/agent/identity/acl/denials.ts'
import { TokenResolver } from '../../src/agent/identity/acl/token-resolver.ts'
import { Topics } from '../../src/agent/state/catalog/tables/topics.ts'
import { newClusterKey } from '../../src/agent/state/store/cluster-key.ts'
import { Seal } from '../../src/agent/state/store/seal.ts'
import { systemClock } from '../../src/lib/clock.ts'
import { silentLogger } from '../../src/lib/log.ts'
import { builtinPolicies, serviceIdentityRules } from '../../src/mesh/acl/builtin-policies.ts'
import { compileRules } from '../../src/mesh/acl/compile-rules.ts'
import { parseRules, type PolicyRules } from '../../src/mesh/acl/rules.ts'
import type { Case } from './measure.ts'

function rulesOf(text: string): PolicyRules {
  const parsed = parseRules(text)
  if (!parsed.ok) throw new Error(parsed.problem)
  return parsed.rules
}

const policyCount = 1000
const teams = Array.from({ length: policyCount }, (_, i) =>
  rulesOf(
    `service "team-${i}-api" { policy = "write" } service_prefix "team-${i}-" { policy = "read" } key_prefix "team/${i}/" { policy = "write" }`,
  ),
)
const services = Array.from({ length: 4096 }, (_, i) => `team-${i % policyCount}-${i % 3 === 0 ? 'api' : 'worker'}`)
const keys = Array.from({ length: 4096 }, (_, i) => `team/${i % policyCount}/settings/limits`)

function deciding(policies: readonly PolicyRules[], about: 'service' | 'key', names: readonly string[]): Case['run'] {
  const authorizer = compileRules('bench', policies, 'deny')
  return times => {
    let allowed = 0
    for (let i = 0; i < times; i++) if (authorizer.allows(about, 'read', names[i & 4095])) allowed++
    return allowed
  }
}

const tokenCount = 10_000

/** A request: finds its token among all tokens and checks one permission. */
function resolving(): Case['run'] {
  const records = new AclTables(new Topics())
  const put = (prefix: string, id: string, value: object) => {
    const table = records.all().find(each => each.prefix === prefix)!
    table.apply({ path: [id], value, createIndex: 1, modifyIndex: 1 })
  }
  for (let i = 0; i < policyCount; i++)
    put('acl/policy/', `p${i}`, { id: `p${i}`, rules: `service_prefix "team-${i}-" { policy = "read" }` })
  for (let i = 0; i < tokenCount; i++) {
    const policies = [0, 1, 2].map(nth => ({ id: `p${(i + nth * 7) % policyCount}` }))
    put('acl/token/', `t${i}`, { accessorId: `t${i}`, secretId: `secret-${i}`, policies })
  }
  const clock = systemClock
  const agentTokens = new AgentTokens({ tokens: {}, enableTokenPersistence: false }, undefined, new Seal([newClusterKey()]))
  const denials = new Denials({ clock, logger: silentLogger() })
  const resolver = new TokenResolver({ records, agentTokens, denials, configuredDefault: 'deny', datacenter: 'dc1', node: 'n', clock })
  const secrets = Array.from({ length: 16_384 }, (_, i) => `secret-${i % tokenCount}`)
  return times => {
    let allowed = 0
    for (let i = 0; i < times; i++) {
      const resolved = resolver.resolve(secrets[i & 16_383]!)
      if ('authorizer' in resolved && resolved.authorizer.allows('service', 'read', services[i & 4095])) allowed++
    }
    return allowed
  }
}

export const cases: Case[] = [
  { name: 'acl: service, management token', run: deciding([rulesOf(builtinPolicies[1].rules)], 'service', services) },
  { name: 'acl: service, service identity', run: deciding([rulesOf(serviceIdentityRules('web'))], 'service', services) },
  { name: `acl: service, ${policyCount} policies`, run: deciding(teams, 'service', services) },
  { name: `acl: key, ${policyCount} policies`, run: deciding(teams, 'key', keys) },
  { name: `acl: resolve one of ${tokenCount} tokens and decide`, run: resolving() },
]
