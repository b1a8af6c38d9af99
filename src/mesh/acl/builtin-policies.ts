/** Built-in policies: the two that every cluster has, and those for the identity of a service or a node. */
import type { AccessLevel } from './authorizer.ts'

export const managementPolicyId = '00000000-0000-0000-0000-000000000001'
export const readOnlyPolicyId = '00000000-0000-0000-0000-000000000002'
/** Ids that begin so are for what is built in. */
export const reservedIds = '00000000-0000-0000-0000-0000000000'

const plain = ['acl', 'keyring', 'mesh', 'operator', 'peering']
const named = ['agent', 'event', 'identity', 'key', 'node', 'query', 'session']

/** One level for everything that there is. */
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

/** Each other partition has this one in their place, with the same id as `global-management`. */
export const partitionManagement = {
  id: managementPolicyId,
  name: 'partition-management',
  description: 'A built-in policy that grants read and write access to everything in this partition',
  rules: everything('write'),
} as const

/** For a token outside of its partition, whatever the default policy is. */
export const noRightsRules = everything('deny')

/** What a service and its sidecar need: to register, and to find what they call. The name must have been checked. */
export function serviceIdentityRules(service: string): string {
  return [
    `service "${service}" { policy = "write" }`,
    `service "${service}-sidecar-proxy" { policy = "write" }`,
    'service_prefix "" { policy = "read" }',
    'node_prefix "" { policy = "read" }',
  ].join('\n')
}

/** What the agent of a node needs. */
export function nodeIdentityRules(node: string): string {
  return [`node "${node}" { policy = "write" }`, 'service_prefix "" { policy = "read" }'].join('\n')
}
