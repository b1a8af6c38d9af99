/** /v1/acl/policy and /v1/acl/role: reads and writes ACL policies and roles. */
import { MeshError } from '../../../../../lib/errors.ts'
import { encode } from '../../../../../lib/shape.ts'
import { AclPolicy, AclRole } from '../../../../../mesh/acl/records.ts'
import type { Reading } from '../../../../state/catalog/tables/tables.ts'
import { badRequest } from '../../errors.ts'
import { blockingRead } from '../../blocking.ts'
import { LazyList } from '../../json-text.ts'
import { json, metaHeaders, noteHeader } from '../../reply.ts'
import { boolParam, decodeBody, uintParam } from '../../request.ts'
import { type Call, type Route, route } from '../../route.ts'
import { aclOf, readsAcl, writesAcl } from './acl-access.ts'
import { parseRules } from '../../../../../mesh/acl/rules.ts'
import type { ListedPolicy } from '../../../../../wire/api/acl.ts'

/** In lists, policies have no rules, and missing datacenters are null. */
function inList(policy: AclPolicy): ListedPolicy {
  const { Rules: _rules, ...wire } = encode(AclPolicy, policy)
  return { ...wire, Datacenters: wire.Datacenters ?? null }
}

async function listPolicies(call: Call) {
  const acl = aclOf(call)
  const reading = await blockingRead(call, () => acl.policies.policies())
  return json(new LazyList(reading.value, inList), metaHeaders(reading))
}

async function listRoles(call: Call) {
  const acl = aclOf(call)
  const reading = await blockingRead(call, () => acl.policies.roles(call.query.get('policy')))
  return json(new LazyList(reading.value, each => encode(AclRole, each)), metaHeaders(reading))
}

/** The id or name at the end of the path. */
function named(call: Call, what: string): string {
  if (call.rest === '') throw badRequest(`Missing ${what}`)
  return call.rest
}

async function one<T>(
  call: Call,
  kind: 'policy' | 'role',
  read: () => Reading<T | undefined>,
): Promise<{ value: T; headers: Record<string, string> }> {
  const reading = await blockingRead(call, read)
  const { value } = reading
  if (value === undefined) throw new MeshError('not-found', `Requested ${kind} does not exist: ACL not found`)
  return { value, headers: metaHeaders(reading) }
}

async function readPolicy(call: Call) {
  const acl = aclOf(call)
  const id = named(call, 'policy ID')
  const { value, headers } = await one(call, 'policy', () => acl.policies.policy(id))
  return json(encode(AclPolicy, value), headers)
}

async function readPolicyNamed(call: Call) {
  const acl = aclOf(call)
  const name = named(call, 'policy Name')
  const { value, headers } = await one(call, 'policy', () => acl.policies.policyNamed(name))
  return json(encode(AclPolicy, value), headers)
}

async function readRole(call: Call) {
  const acl = aclOf(call)
  const id = named(call, 'role ID')
  const { value, headers } = await one(call, 'role', () => acl.policies.role(id))
  return json(encode(AclRole, value), headers)
}

async function readRoleNamed(call: Call) {
  const acl = aclOf(call)
  const name = named(call, 'role Name')
  const { value, headers } = await one(call, 'role', () => acl.policies.roleNamed(name))
  return json(encode(AclRole, value), headers)
}

/** Returns the written policy, with a warning for rules that have no effect, because such a rule may be meant as a denial. */
function written(policy: AclPolicy) {
  const parsed = parseRules(policy.rules)
  return json(encode(AclPolicy, policy), noteHeader(parsed.ok ? parsed.ignored.slice(0, maxNotes).map(each => each.slice(0, 400)) : []))
}

const maxNotes = 5

/** With `?strict`, refuses an unknown word that the stored rules lack. Without it, the word is ignored, as Consul's clients expect. */
function refuseUnknownWords({ query }: Call, rules: string, stored = ''): void {
  if (!boolParam(query, 'strict')) return
  const [former, next] = [stored, rules].map(text => parseRules(text)).map(parsed => (parsed.ok ? parsed.unknown : []))
  const added = next!.find(each => !former!.includes(each))
  if (added !== undefined) throw new MeshError('bad-request', `Nothing was saved: ${added.slice(0, 400)}`)
}

async function createPolicy(call: Call) {
  const acl = aclOf(call)
  const request = decodeBody(call.body, AclPolicy, { prefix: 'Policy decoding failed', namespaceHint: true })
  if (request.id !== '') throw badRequest('Cannot specify the ID when creating a new policy')
  refuseUnknownWords(call, request.rules)
  return written(await acl.policies.writePolicy(request))
}

async function updatePolicy(call: Call) {
  const acl = aclOf(call)
  const request = decodeBody(call.body, AclPolicy, { prefix: 'Policy decoding failed', namespaceHint: true })
  if (request.id !== '' && request.id !== call.rest) throw badRequest('Policy ID in URL and payload do not match')
  refuseUnknownWords(call, request.rules, acl.policies.policy(call.rest).value?.rules)
  return written(await acl.policies.writePolicy({ ...request, id: call.rest }, uintParam(call.query, 'cas')))
}

/** Updates the role whose ID is in the path, or creates a role if the path has no ID. */
async function writeRole(call: Call) {
  const acl = aclOf(call)
  const request = decodeBody(call.body, AclRole, { prefix: 'Role decoding failed', namespaceHint: true })
  if (request.id !== '' && request.id !== call.rest) throw badRequest('Role ID in URL and payload do not match')
  return json(encode(AclRole, await acl.policies.writeRole({ ...request, id: call.rest })))
}

async function deletePolicy(call: Call) {
  const acl = aclOf(call)
  const id = named(call, 'policy ID')
  if (!(await acl.policies.deletePolicy(id, uintParam(call.query, 'cas')))) throw new MeshError('not-found', 'Cannot find policy to delete')
  return json(true)
}

async function deleteRole(call: Call) {
  const acl = aclOf(call)
  const id = named(call, 'role ID')
  if (!(await acl.policies.deleteRole(id))) throw new MeshError('not-found', 'Cannot find role to delete')
  return json(true)
}

export const aclPolicyRoutes: Route[] = [
  route('GET', '/v1/acl/policies', {
    scope: 'partition',
    takes: ['index', 'wait'],
    needs: readsAcl,
    what: 'lists policies without their rules',
    handler: listPolicies,
  }),
  route('PUT', '/v1/acl/policy', {
    scope: 'partition',
    body: AclPolicy,
    needs: writesAcl,
    takes: ['strict'],
    what: 'creates a policy; ?strict refuses unknown words in its rules',
    handler: createPolicy,
  }),
  route('GET', '/v1/acl/policy/name/*', {
    scope: 'partition',
    takes: ['index', 'wait'],
    needs: readsAcl,
    what: 'returns a policy by name',
    handler: readPolicyNamed,
  }),
  route('GET', '/v1/acl/policy/*', {
    scope: 'partition',
    takes: ['index', 'wait'],
    needs: readsAcl,
    what: 'returns a policy by id',
    handler: readPolicy,
  }),
  route('PUT', '/v1/acl/policy/*', {
    scope: 'partition',
    body: AclPolicy,
    needs: writesAcl,
    takes: ['cas', 'strict'],
    what: 'updates a policy; ?cas= only if its index is unchanged; ?strict refuses new unknown words',
    handler: updatePolicy,
  }),
  route('DELETE', '/v1/acl/policy/*', {
    scope: 'partition',
    needs: writesAcl,
    takes: ['cas'],
    what: 'deletes a policy; ?cas= only if its index is unchanged, else status 409',
    handler: deletePolicy,
  }),
  route('GET', '/v1/acl/roles', {
    scope: 'partition',
    takes: ['index', 'wait', 'policy'],
    needs: readsAcl,
    what: 'lists roles',
    handler: listRoles,
  }),
  route('PUT', '/v1/acl/role', { scope: 'partition', body: AclRole, needs: writesAcl, what: 'creates a role', handler: writeRole }),
  route('GET', '/v1/acl/role/name/*', {
    scope: 'partition',
    takes: ['index', 'wait'],
    needs: readsAcl,
    what: 'returns a role by name',
    handler: readRoleNamed,
  }),
  route('GET', '/v1/acl/role/*', {
    scope: 'partition',
    takes: ['index', 'wait'],
    needs: readsAcl,
    what: 'returns a role by id',
    handler: readRole,
  }),
  route('PUT', '/v1/acl/role/*', { scope: 'partition', body: AclRole, needs: writesAcl, what: 'updates a role', handler: writeRole }),
  route('DELETE', '/v1/acl/role/*', { scope: 'partition', needs: writesAcl, what: 'deletes a role', handler: deleteRole }),
]
