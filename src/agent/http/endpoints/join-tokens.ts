/** /v1/operator/join-token: tokens with which agents of other hosts join this cluster. Only the answer to a creation contains a secret. */
import * as z from 'zod'
import { duration } from '../../../lib/shape.ts'
import type { JoinToken } from '../../members/join-tokens.ts'
import { permission } from '../needs.ts'
import { empty, json, type Reply } from '../reply.ts'
import { decodeBody } from '../request.ts'
import type { Call, Route } from '../route.ts'
import { partitionMember } from './agent-service.ts'

const CreateRequest = z.object({
  ttlMs: duration('TTL').optional(),
  uses: z.number().int().optional(),
  node: z.string().max(256).optional(),
})

async function create(call: Call): Promise<Reply> {
  const request = decodeBody(call.body, CreateRequest, { prefix: 'Request decode failed' })
  const { nodes } = call.agent
  await nodes.open()
  const { text, token } = await nodes.joinTokens.create(request)
  return json({ JoinToken: text, ...shown(token, call) })
}

async function list(call: Call): Promise<Reply> {
  return json((await call.agent.nodes.joinTokens.list()).map(token => shown(token, call)))
}

async function revoke(call: Call): Promise<Reply> {
  await call.agent.nodes.joinTokens.revoke(call.params['id'] ?? '')
  return empty()
}

function shown({ id, node, uses, used, createdAt, expiresAt }: JoinToken, { agent }: Call): object {
  const date = (ms: number) => new Date(ms).toISOString()
  return {
    ID: id,
    Node: node,
    Uses: uses,
    Used: used,
    CreateTime: date(createdAt),
    ExpirationTime: date(expiresAt),
    ...partitionMember(agent.config),
  }
}

/** Otherwise one who has taken over a node could let more agents join, and keep them when that node is removed. */
const localOnly = 'Permission denied: unless ACLs deny by default, join tokens are managed on a server; run this command there'

export const joinTokenRoutes: Route[] = [
  {
    method: 'POST',
    path: '/v1/operator/join-token',
    needs: permission('operator', 'write'),
    body: CreateRequest,
    what: 'creates a token with which agents of other hosts join this cluster',
    handler: create,
    localOnly,
    plain: true,
  },
  {
    method: 'GET',
    path: '/v1/operator/join-tokens',
    needs: permission('operator', 'read'),
    what: 'lists the join tokens, without their secrets',
    handler: list,
  },
  {
    method: 'DELETE',
    path: '/v1/operator/join-token/:id',
    needs: permission('operator', 'write'),
    what: 'revokes a join token; nodes that joined with it stay',
    handler: revoke,
    localOnly,
  },
]
