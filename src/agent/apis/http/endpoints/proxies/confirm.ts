/**
 * Receives a proxy's confirmation that it has applied a change. The `:ask` path parameter is a secret that the proxy got on its snapshot
 * stream, so even a deregistered proxy can confirm.
 */
import { serverApi } from '../../../../../wire/cluster/server-link.ts'
import { permissions } from '../../needs.ts'
import { json } from '../../reply.ts'
import { type Call, route } from '../../route.ts'

async function confirm({ agent, params }: Call) {
  const ask = params['ask'] ?? ''
  // Behind a load balancer, another server may have the stream.
  if (!agent.traffic.confirmations.answer(ask)) await agent.others?.ask(serverApi.confirmation, { parse: () => undefined }, { ask })
  return json({})
}

export const confirmRoute = route('PUT', '/v1/internal/isthmus/confirm/:ask/:process/:proxy', {
  scope: 'partition',
  needs: permissions(() => [{ resource: 'service', access: 'write', of: 'any' }]),
  takes: ['proxy-node'],
  what: 'a proxy confirms that it enforces a change',
  handler: confirm,
  agentLocal: true,
  relayed: true,
})
