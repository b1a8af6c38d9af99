/** Built-in policies: the two that every cluster has, and those for the identity of a service or a node. */
import type { AccessLevel } from './authorizer.ts'

export const managementPolicyId = '00000000-0000-0000-0000-000000000001'
export const readOnlyPolicyId = '00000000-0000-0000-0000-000000000002'
/** IDs with this prefix are reserved for built-in records. */
export const reservedIds = '00000000-0000-0000-0000-0000000000'

const plain = ['acl', 'keyring', 'mesh', 'operator', 'peering']
const named = ['agent', 'event', 'identity', 'key', 'node', 'query', 'session']

/** Returns rules that set one access level for every resource. */
function everything(level: AccessLevel): string {
  return [
    ...plain.map(resource => `${resource} = "${level}"`),
    ...named.map(resource => `${resource}_prefix "" { policy = "${level}" }`),
    `service_prefix "" { policy = "${level}" intentions = "${level}" }`,
  ].join('\n')
}

export const builtinPolicies = [
  {
    id: readOnlyPolicyId,
    name: 'builtin/global-read-only',
    description: 'A built-in policy that grants read-only access to all Consul features',
    rules: everything('read'),
  },
  {
    id: managementPolicyId,
    name: 'global-management',
    description: 'A built-in policy that grants read and write access to all Consul features',
    rules: everything('write'),
  },
] as const

/** The only built-in policy of a partition other than `default`. It has the same ID as `global-management`. */
export const partitionManagement = {
  id: managementPolicyId,
  name: 'partition-management',
  description: 'A built-in policy that grants read and write access to everything in this partition',
  rules: everything('write'),
} as const

/** Rules for a token outside its own partition. They deny everything, whatever the default policy is. */
export const noRightsRules = everything('deny')

/** Rules that let a service and its sidecar register and discover their upstreams. The caller must have validated the name. */
export function serviceIdentityRules(service: string): string {
  return [
    `service "${service}" { policy = "write" }`,
    `service "${service}-sidecar-proxy" { policy = "write" }`,
    'service_prefix "" { policy = "read" }',
    'node_prefix "" { policy = "read" }',
  ].join('\n')
}

/** Rules that the agent of a node needs. */
export function nodeIdentityRules(node: string): string {
  return [`node "${node}" { policy = "write" }`, 'service_prefix "" { policy = "read" }'].join('\n')
}
