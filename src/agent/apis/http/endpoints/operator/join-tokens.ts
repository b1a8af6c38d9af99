/** /v1/operator/join-token: tokens with which agents of other hosts join this cluster, or workloads enrol. Only the answer to a creation contains a secret. */
import { isEarly } from '../../../../../lib/time/expiry.ts'
import { AclToken } from '../../../../../mesh/acl/records.ts'
import { storedIdentities } from '../../../../identity/acl/grants.ts'
import type { JoinToken, JoinTokenRequest } from '../../../../mesh/members/join-tokens.ts'
import { badRequest } from '../../errors.ts'
import { permission } from '../../needs.ts'
import { empty, json, type RawReply } from '../../reply.ts'
import { decodeBody } from '../../request.ts'
import { type Call, type Route, route } from '../../route.ts'
import { partitionMember } from '../agent/agent-service.ts'
import { demandNewHost, enrolRoute } from '../proxies/enrolment.ts'
import { hostService } from '../../../../../mesh/catalog/single-host.ts'
import { defaultPartition } from '../../../../../mesh/names/partition-name.ts'
import { peerNamePattern } from '../../../../../mesh/names/service-name.ts'
import { CreateJoinToken, type JoinTokenJson } from '../../../../../wire/api/operator.ts'

/** Creating a workload's join token needs `acl:write`, because the workload exchanges it for an ACL token. */
const writeAcl = { resource: 'acl', access: 'write', always: true } as const

async function create(call: Call) {
  const request = decodeBody(call.body, CreateJoinToken, { prefix: 'Request decode failed' })
  const { nodes } = call.agent
  const workload =
    request.host === undefined ? request.services && workloadOf(request.services, call) : hostOf(request.host, request.uses, call)
  if (workload === undefined) await nodes.open()
  const { text, token } = await nodes.joinTokens.create({ ...request, workload })
  return json({ JoinToken: text, ...shown(token, call) })
}

function workloadOf(services: string[], { agent, caller }: Call): JoinTokenRequest['workload'] {
  caller.demandAll([writeAcl])
  if (services.length === 0) throw badRequest('Services is empty: name a service, or leave it out for a token that admits an agent')
  storedIdentities(AclToken.parse({ serviceIdentities: services.map(serviceName => ({ serviceName })) }), 'token', false)
  const address = agent.config.httpsAddress
  if (address === undefined || agent.acl.mode === 'off')
    throw badRequest('enrolment needs ACLs and the HTTPS API: start the server with --secure')
  return { services, address, serverNames: agent.config.httpsNames }
}

function hostOf(host: string, uses: number | undefined, call: Call): JoinTokenRequest['workload'] {
  const workload = workloadOf([hostService], call)!
  if (call.partition !== defaultPartition) throw badRequest('--host works only in the default partition; leave out --partition')
  if (!peerNamePattern.test(host)) throw badRequest('name the host in lower-case letters, digits and dashes, such as --host second')
  if ((uses ?? 1) !== 1) throw badRequest('each host needs a file of its own; leave out --uses')
  demandNewHost(call, host)
  return { ...workload, host }
}

async function list(call: Call) {
  return json((await call.agent.nodes.joinTokens.list()).map(token => shown(token, call)))
}

async function revoke(call: Call): Promise<RawReply> {
  await call.agent.nodes.joinTokens.revoke(call.params['id'] ?? '')
  return empty()
}

async function reinstate(call: Call) {
  const { nodes } = call.agent
  const token = await nodes.joinTokens.reinstate(call.params['id'] ?? '', ({ services }) => services && call.caller.demandAll([writeAcl]))
  await nodes.openIfNeeded()
  return json(shown(token, call))
}

function shown({ id, node, services, host, uses, used, createdAt, expiresAt, hasExpired }: JoinToken, { agent }: Call): JoinTokenJson {
  const date = (ms: number) => new Date(ms).toISOString()
  return {
    ID: id,
    Node: host ?? (services ? '' : node),
    ...(host ? { Host: host } : services && { Services: services }),
    Uses: uses,
    Used: used,
    CreateTime: date(createdAt),
    ExpirationTime: date(expiresAt),
    ...(hasExpired && isEarly(expiresAt, Date.now()) && { ExpiredEarly: true }),
    ...partitionMember(agent.config),
  }
}

/**
 * Join tokens are managed only on a server. Otherwise an attacker on one node could let more agents join, and keep them after that node is
 * removed.
 */
const localOnly = 'Permission denied: unless ACLs deny by default, join tokens are managed on a server; run this command there'

export const joinTokenRoutes: Route[] = [
  enrolRoute,
  route('POST', '/v1/operator/join-token', {
    scope: 'partition',
    needs: permission('operator', 'write'),
    body: CreateJoinToken,
    what: 'creates a token with which agents of other hosts join this cluster',
    handler: create,
    localOnly,
    plain: true,
  }),
  route('GET', '/v1/operator/join-tokens', {
    scope: 'partition',
    needs: permission('operator', 'read'),
    what: 'lists the join tokens, without their secrets',
    handler: list,
  }),
  route('DELETE', '/v1/operator/join-token/:id', {
    scope: 'partition',
    needs: permission('operator', 'write'),
    what: 'revokes a join token, and reports the nodes and tokens that it has admitted',
    handler: revoke,
    localOnly,
  }),
  route('PUT', '/v1/operator/join-token/:id/reinstate', {
    scope: 'partition',
    needs: permission('operator', 'write'),
    what: 'makes a join token that a wrong clock expired valid again; that of a workload also needs acl:write',
    handler: reinstate,
    localOnly,
  }),
]
