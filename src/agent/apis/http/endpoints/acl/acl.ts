/** /v1/acl: bootstrap, the agent's own tokens, and permission checks for tools. These requests are refused while ACLs are off. */
import * as z from 'zod'
import { MeshError } from '../../../../../lib/errors.ts'
import { encode } from '../../../../../lib/shape.ts'
import { resources, type Access, type Authorizer, type Resource } from '../../../../../mesh/acl/authorizer.ts'
import { AclToken } from '../../../../../mesh/acl/records.ts'
import { BootstrapRequest, AgentToken } from '../../../../../wire/api/acl.ts'
import type { Method } from '../../../../../wire/api/api.ts'
import { badRequest } from '../../errors.ts'
import { empty, json, type RawReply } from '../../reply.ts'
import { decodeBody } from '../../request.ts'
import { type Call, type Route, route, type ServerCall, type LocalCall } from '../../route.ts'
import { handlerDemands, needsNothing, permissions } from '../../needs.ts'
import { aclOf, demandAclsEnabled, readsAcl, writesAcl } from './acl-access.ts'
import { aclModeRoutes, isFromHere } from './acl-mode.ts'
import { aclLoginRoutes } from './acl-logins.ts'
import { aclPolicyRoutes } from './acl-policies.ts'
import { aclTemplateRoutes } from './acl-templates.ts'
import { aclTokenRoutes } from './acl-tokens.ts'
const Question = z.object({ resource: z.string().default(''), access: z.string().default(''), segment: z.string().optional() })
const maxQuestions = 64

/** Creates the first management token. Only a client on this machine may, or the first host to ask would own the cluster. */
async function bootstrap(call: ServerCall) {
  // The first bootstrap requires that ACLs are enabled. Once there is a management token, the reset file allows another bootstrap in every
  // mode, even while ACLs are off.
  const { acl } = call.agent
  if (!acl.isBootstrapped) demandAclsEnabled(call)
  if (!isFromHere(call)) {
    throw new MeshError(
      'permission-denied',
      'Permission denied: ACLs can be bootstrapped only on the host of a server; run "isthmus acl bootstrap" there',
    )
  }
  const { bootstrapSecret } =
    call.body.length === 0 ? { bootstrapSecret: '' } : decodeBody(call.body, BootstrapRequest, { prefix: 'Request decoding failed' })
  const token = await acl.bootstrap(bootstrapSecret)
  return json({ ID: token.secretId, ...encode(AclToken, token) })
}

/** ACLs are never replicated from another cluster; the answer has the shape that tools expect. */
function replication(call: Call) {
  aclOf(call)
  const never = '0001-01-01T00:00:00Z'
  return json({
    Enabled: false,
    Running: false,
    SourceDatacenter: '',
    ReplicationType: '',
    ReplicatedIndex: 0,
    ReplicatedRoleIndex: 0,
    ReplicatedTokenIndex: 0,
    LastSuccess: never,
    LastError: never,
    LastErrorMessage: '',
  })
}

async function setAgentToken(call: LocalCall): Promise<RawReply> {
  demandAclsEnabled(call)
  call.agent.acl.setAgentToken(call.rest, decodeBody(call.body, AgentToken, { prefix: 'Request decode failed' }).token)
  // Registers service definitions that the former token was not allowed to register.
  await call.agent.localAgent.repair()
  return empty()
}

function authorize(call: Call) {
  aclOf(call)
  const questions = decodeBody(call.body, z.array(Question), { prefix: 'Failed to decode request body' })
  if (questions.length > maxQuestions) throw badRequest(`Refusing to process more than ${maxQuestions} authorizations at once`)
  if (questions.length === 0) return json([])
  const { authorizer } = call.caller
  return json(questions.map(each => ({ ...encode(Question, each), Allow: isAllowed(authorizer, each) })))
}

function isAllowed(authorizer: Authorizer, { resource, access, segment = '' }: z.infer<typeof Question>): boolean {
  const known = resources.find(each => each === resource)
  if (known === undefined) throw badRequest(`Invalid ACL resource requested: ${JSON.stringify(resource)}`)
  const asked = access.toLowerCase()
  if (known === 'key' && asked === 'write-prefix') return authorizer.allowsAll('key', 'write', segment)
  if (!isAccess(known, asked)) throw badRequest(`Invalid access level for ${resource} resource: ${access}`)
  return authorizer.allows(known, asked, segment)
}

function isAccess(resource: Resource, access: string): access is Access {
  return access === 'read' || access === 'write' || (access === 'list' && resource === 'key')
}

function unknown(call: Call): never {
  aclOf(call)
  throw new MeshError('not-found', `there is no endpoint ${call.path}; docs/api.md lists those of /v1/acl`)
}

const methods: Method[] = ['GET', 'PUT', 'POST', 'DELETE']

export const aclRoutes: Route[] = [
  route('PUT', '/v1/acl/bootstrap', {
    body: BootstrapRequest,
    needs: needsNothing('there is no token before the first one'),
    what: 'creates the first management token, once, for a client on the host of a server',
    handler: bootstrap,
  }),
  ...aclModeRoutes,
  ...aclTokenRoutes,
  ...aclPolicyRoutes,
  ...aclTemplateRoutes,
  ...aclLoginRoutes,
  route('GET', '/v1/acl/replication', {
    needs: needsNothing('the answer is the same for every caller'),
    what: 'the state of ACL replication, which is always disabled',
    handler: replication,
  }),
  ...methods.map(method =>
    route(method, '/v1/acl/*', {
      needs: method === 'GET' ? readsAcl : writesAcl,
      what: 'refused: no such ACL endpoint',
      handler: unknown,
    }),
  ),
  route('PUT', '/v1/agent/token/*', {
    body: AgentToken,
    needs: permissions(({ agent }) => [{ resource: 'agent', access: 'write', name: agent.config.nodeName, always: true }]),
    what: 'sets a token that the agent itself uses',
    handler: setAgentToken,
    agentLocal: true,
  }),
  route('POST', '/v1/internal/acl/authorize', {
    scope: 'partition',
    body: z.array(Question),
    needs: handlerDemands('a valid token, whose permissions are the answer'),
    what: 'returns the permissions of the request token',
    handler: authorize,
  }),
]
