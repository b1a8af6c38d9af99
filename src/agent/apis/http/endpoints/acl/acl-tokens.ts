/** /v1/acl/token: tokens by accessor id. Secrets are returned only to callers with acl:write, and to a token asking for itself. */
import { MeshError } from '../../../../../lib/errors.ts'
import { encode } from '../../../../../lib/shape.ts'
import { AclPolicy, AclRole, AclToken, type Grants } from '../../../../../mesh/acl/records.ts'
import type { TokenExpansion } from '../../../../../wire/api/acl.ts'
import type { PartitionAccess } from '../../../../identity/acl/partition-access.ts'
import { blockingRead } from '../../blocking.ts'
import { badRequest } from '../../errors.ts'
import { LazyList } from '../../json-text.ts'
import { json, metaHeaders } from '../../reply.ts'
import { decodeBody, uintParam } from '../../request.ts'
import { type Call, type Route, route } from '../../route.ts'
import { needsNothing } from '../../needs.ts'
import { aclOf, readsAcl, writesAcl } from './acl-access.ts'
import { syntheticPolicies } from './acl-templates.ts'

/** Replaces a secret in responses. */
const hidden = '<hidden>'

const decoding = { prefix: 'Token decoding failed', namespaceHint: true } as const
const missing = () => new MeshError('permission-denied', 'token does not exist: ACL not found')

async function list(call: Call) {
  const acl = aclOf(call)
  const { query } = call
  const filter = {
    policy: query.get('policy'),
    role: query.get('role'),
    authMethod: query.get('authmethod'),
    serviceName: query.get('servicename'),
  }
  if (Object.values(filter).filter(Boolean).length > 1) {
    throw new MeshError('invalid', 'can only filter by one of policy, role, serviceName, or methodName at a time')
  }
  for (const id of [filter.policy, filter.role]) if (id !== '' && id.length !== 36) throw badTokenId()
  const reading = await blockingRead(call, () => acl.tokens.list(filter))
  const shown = call.caller.may('acl', 'write')
  const wireOf = (token: AclToken) => {
    const wire = encode(AclToken, shown ? token : { ...token, secretId: hidden })
    return query.has('extended') ? { ...wire, JoinedHost: token.joinedHost ?? '' } : wire
  }
  return json(new LazyList(reading.value, wireOf), metaHeaders(reading))
}

function badTokenId(): MeshError {
  return new MeshError('invalid', 'failed acl token lookup: index error: UUID must be 36 characters')
}

async function read(call: Call) {
  const acl = aclOf(call)
  const id = accessorOf(call)
  if (id.length !== 36) throw badTokenId()
  const reading = await blockingRead(call, () => {
    const found = acl.tokens.read(id)
    if (!found.value) throw missing()
    return { ...found, value: found.value }
  })
  const { value } = reading
  const shown = call.caller.may('acl', 'write') ? value : { ...value, secretId: hidden }
  const wire = encode(AclToken, shown)
  return json(call.query.has('expanded') ? { ...wire, ...expansion(call, acl, value) } : wire, metaHeaders(reading))
}

function accessorOf(call: Call): string {
  if (call.rest === '') throw badRequest('Missing token AccessorID')
  return call.rest
}

/** `?expanded`: the token's own policies, those of its roles, and those generated for its identities and templated policies. */
function expansion(call: Call, { policies, resolver }: PartitionAccess, token: AclToken): TokenExpansion {
  const roles = (token.roles ?? []).flatMap(({ id }) => policies.role(id).value ?? [])
  const grants: Grants[] = [token, ...roles]
  const ids = new Set(grants.flatMap(each => (each.policies ?? []).map(({ id }) => id)))
  const own = [...ids].flatMap(id => policies.policy(id).value ?? [])
  const all = [...new Map([...own, ...grants.flatMap(syntheticPolicies)].map(each => [each.id, each])).values()]
  return {
    ExpandedPolicies: all.length === 0 ? null : all.map(each => encode(AclPolicy, each)),
    ExpandedRoles: roles.length === 0 ? null : roles.map(each => encode(AclRole, each)),
    NamespaceDefaultPolicyIDs: null,
    NamespaceDefaultRoleIDs: null,
    AgentACLDefaultPolicy: resolver.defaultPolicy,
    AgentACLDownPolicy: 'extend-cache',
    ResolvedByAgent: call.agent.config.nodeName,
  }
}

/** A token may always read itself. */
async function self(call: Call) {
  const acl = aclOf(call)
  const reading = await blockingRead(call, () => {
    const token = acl.tokens.bySecret(call.token)
    if (!token) throw missing()
    return { ...acl.tokens.read(token.accessorId), value: token }
  })
  return json(encode(AclToken, reading.value), metaHeaders(reading))
}

async function create(call: Call) {
  const acl = aclOf(call)
  const request = decodeBody(call.body, AclToken, decoding)
  return json(encode(AclToken, await acl.tokens.create({ ...request, joinedHost: call.query.get('joined-host') })))
}

async function update(call: Call) {
  const acl = aclOf(call)
  const request = decodeBody(call.body, AclToken, decoding)
  if (request.accessorId !== '' && request.accessorId !== call.rest) throw badRequest('Token Accessor ID in URL and payload do not match')
  return json(
    encode(
      AclToken,
      await (call.rest === ''
        ? acl.tokens.create(request)
        : acl.tokens.update({ ...request, accessorId: call.rest }, uintParam(call.query, 'cas'))),
    ),
  )
}

async function clone(call: Call) {
  const acl = aclOf(call)
  const { description } = decodeBody(call.body, AclToken, decoding)
  return json(encode(AclToken, await acl.tokens.clone(call.params['id']!, description)))
}

function listExpiredEarly(call: Call) {
  return json(
    aclOf(call)
      .tokens.expiredEarly()
      .map(each => encode(AclToken, { ...each, secretId: hidden })),
  )
}

async function reinstate(call: Call) {
  return json(encode(AclToken, await aclOf(call).tokens.reinstate(call.params['id']!)))
}

async function remove(call: Call) {
  const acl = aclOf(call)
  const id = accessorOf(call)
  if (acl.tokens.bySecret(call.token)?.accessorId === id.toLowerCase())
    throw new MeshError('invalid', "Deletion of the request's authorization token is not permitted")
  if (!(await acl.tokens.delete(id, uintParam(call.query, 'cas')))) throw new MeshError('not-found', 'Cannot find token to delete')
  return json(true)
}

async function createLink(call: Call) {
  return json(encode(AclToken, await aclOf(call).tokens.createLink(call.token)))
}

export const aclTokenRoutes: Route[] = [
  route('GET', '/v1/acl/tokens', {
    scope: 'partition',
    takes: ['index', 'wait', 'policy', 'role', 'authmethod', 'servicename', 'extended'],
    needs: readsAcl,
    what: 'lists tokens; their secrets only with acl:write',
    handler: list,
  }),
  route('GET', '/v1/acl/tokens/expired-early', {
    scope: 'partition',
    needs: readsAcl,
    what: 'lists the tokens that a wrong clock expired, without their secrets',
    handler: listExpiredEarly,
  }),
  route('PUT', '/v1/acl/token', {
    scope: 'partition',
    takes: ['joined-host'],
    body: AclToken,
    needs: writesAcl,
    what: 'creates a token',
    handler: create,
  }),
  route('GET', '/v1/acl/token/self', {
    scope: 'token',
    takes: ['index', 'wait'],
    needs: needsNothing('a token may read itself'),
    what: 'returns the token of the request',
    handler: self,
  }),
  route('GET', '/v1/acl/token/*', {
    scope: 'partition',
    takes: ['index', 'wait', 'expanded'],
    needs: readsAcl,
    what: 'returns a token by accessor id',
    handler: read,
  }),
  route('PUT', '/v1/acl/token/*', {
    scope: 'partition',
    body: AclToken,
    needs: writesAcl,
    takes: ['cas'],
    what: 'updates a token; ?cas= only if its index is unchanged, else status 409',
    handler: update,
  }),
  route('DELETE', '/v1/acl/token/*', {
    scope: 'partition',
    needs: writesAcl,
    takes: ['cas'],
    what: 'deletes a token; ?cas= only if its index is unchanged, else status 409',
    handler: remove,
  }),
  route('PUT', '/v1/acl/token/:id/clone', {
    scope: 'partition',
    body: AclToken,
    needs: writesAcl,
    what: 'creates a copy of a token, with a new secret',
    handler: clone,
  }),
  route('PUT', '/v1/acl/token/:id/reinstate', {
    scope: 'partition',
    needs: writesAcl,
    what: 'makes a token that a wrong clock expired valid again, until its expiration time',
    handler: reinstate,
  }),
  route('POST', '/v1/acl/sign-in-link', {
    scope: 'token',
    needs: writesAcl,
    what: "creates a link's token for the web UI, which acts as the request's token and ends with it",
    handler: createLink,
  }),
  route('POST', '/v1/acl/sign-in', {
    scope: 'token',
    needs: needsNothing('the token of the link is the credential'),
    what: 'replaces the token of a link by that of a session of the web UI',
    handler: async call => json(encode(AclToken, await aclOf(call).tokens.signIn(call.token))),
  }),
  route('POST', '/v1/acl/sign-out', {
    scope: 'token',
    needs: needsNothing('a session may delete its own token'),
    what: 'deletes the token of a session of the web UI; returns false for any other token',
    handler: async call => json(await aclOf(call).tokens.signOut(call.token)),
  }),
]
