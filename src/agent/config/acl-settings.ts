/**
 * The `acl` block of a configuration file: its supported keys, and their deprecated names from before Consul 1.4 and 1.11. Deprecated names
 * are replaced in each file before it is validated.
 */
import * as z from 'zod'
import { duration, isObject } from '../../lib/shape.ts'
import { type AclSettings, downPolicies } from '../../mesh/acl/settings.ts'
import { ofServers } from './noted.ts'

const policy = z.enum(['allow', 'deny'])

export const AclConfig = z.object({
  enabled: z.boolean().optional(),
  defaultPolicy: policy.optional(),
  enableKeyListPolicy: z.boolean().default(false),
  enableTokenPersistence: z.boolean().default(false),
  tokenTtlMs: duration('token_ttl').min(0).default(30_000),
  policyTtlMs: duration('policy_ttl').min(0).default(30_000),
  roleTtlMs: duration('role_ttl').min(0).optional(),
  downPolicy: z
    .string()
    .regex(/^(?:|allow|deny|extend-cache|async-cache)$/, 'must be allow, deny, extend-cache or async-cache')
    .default('extend-cache'),
  tokens: z
    .object({
      initialManagement: ofServers(z.string().optional()),
      agent: z.string().optional(),
      agentRecovery: z.string().optional(),
      default: z.string().optional(),
      configFileServiceRegistration: z.string().optional(),
      dns: z.string().optional(),
      replication: z.string().optional(),
    })
    .prefault({}),
})

export function aclSettings({ tokens, tokenTtlMs, policyTtlMs, roleTtlMs, downPolicy, ...rest }: z.infer<typeof AclConfig>): AclSettings {
  const given = Object.entries(tokens).filter(([, secret]) => secret !== undefined && secret !== '')
  // A client agent caches a token together with its policies and roles, so the shortest TTL applies.
  const remote = {
    ttlMs: Math.min(tokenTtlMs, policyTtlMs, roleTtlMs ?? tokenTtlMs),
    downPolicy: downPolicies.find(each => each === downPolicy) ?? 'extend-cache',
  }
  return { ...rest, remote, enabled: rest.enabled, defaultPolicy: rest.defaultPolicy, tokens: Object.fromEntries(given) }
}

/** Deprecated keys and their replacements. If a file has two deprecated names of one key, the first in this list wins, as it is the newer. */
const former: readonly [from: string, to: string][] = [
  ['acl.tokens.agent_master', 'acl.tokens.agent_recovery'],
  ['acl.tokens.master', 'acl.tokens.initial_management'],
  ['acl_agent_master_token', 'acl.tokens.agent_recovery'],
  ['acl_agent_token', 'acl.tokens.agent'],
  ['acl_token', 'acl.tokens.default'],
  ['acl_master_token', 'acl.tokens.initial_management'],
  ['acl_replication_token', 'acl.tokens.replication'],
  ['enable_acl_replication', 'acl.enable_token_replication'],
  ['acl_default_policy', 'acl.default_policy'],
  ['acl_down_policy', 'acl.down_policy'],
  ['acl_ttl', 'acl.token_ttl'],
  ['acl_enable_key_list_policy', 'acl.enable_key_list_policy'],
]

type Settings = Record<string, unknown>

/** Returns the settings with deprecated keys renamed, and adds a warning for each. */
export function withPresentAclNames(file: Settings, warnings: string[]): Settings {
  const out = { ...file }
  for (const [from, to] of former) {
    const value = take(out, from.split('.'))
    if (value === undefined) continue
    warnings.push(`${from} is a deprecated alias of ${to}; rename it`)
    // If the file has both, the current name wins.
    put(out, to.split('.'), value)
  }
  const datacenter = take(out, ['acl_datacenter'])
  if (datacenter !== undefined) {
    warnings.push('acl_datacenter means acl.enabled = true; write that instead. Each cluster has ACLs of its own')
    const acl = blockOf(out, 'acl')
    const key = keyOf(acl, 'enabled')
    if (key !== undefined) delete acl[key]
    acl['enabled'] = true
  }
  return out
}

function keyOf(settings: Settings, name: string): string | undefined {
  const folded = name.replaceAll('_', '')
  return Object.keys(settings).find(key => key.toLowerCase().replaceAll('_', '') === folded)
}

/** Removes and returns the value at a key path. Copies the enclosing blocks, because the caller's settings must not change. */
function take(settings: Settings, [name = '', ...rest]: string[]): unknown {
  const key = keyOf(settings, name)
  if (key === undefined) return undefined
  if (rest.length > 0) return take(blockOf(settings, name), rest)
  const value = settings[key]
  delete settings[key]
  return value ?? undefined
}

function put(settings: Settings, [name = '', ...rest]: string[], value: unknown): void {
  if (rest.length > 0) put(blockOf(settings, name), rest, value)
  else if (keyOf(settings, name) === undefined) settings[name] = value
}

/** Replaces a block by a copy and returns it. HCL may repeat a block; the copy has the keys of all of them. */
function blockOf(settings: Settings, name: string): Settings {
  const key = keyOf(settings, name) ?? name
  const value = settings[key]
  const maps = Array.isArray(value) ? (value as unknown[]).filter(isObject) : isObject(value) ? [value] : []
  const block: Settings = Object.assign({}, ...maps)
  // Leave a value that is not a map in place, so that the schema refuses it.
  if (value === undefined || maps.length > 0) settings[key] = block
  return block
}
