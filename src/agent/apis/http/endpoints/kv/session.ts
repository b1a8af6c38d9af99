/** /v1/session: sessions, which hold locks in the key-value store. Unknown members of a request are ignored, as in Consul. */
import { MeshError } from '../../../../../lib/errors.ts'
import { livenessId } from '../../../../state/catalog/liveness-check.ts'
import { encode } from '../../../../../lib/shape.ts'
import { Session } from '../../../../../mesh/catalog/session.ts'
import { SessionRequest } from '../../../../../wire/api/kv.ts'
import { askedNode } from '../../asked-agent.ts'
import { blockingRead } from '../../blocking.ts'
import { badRequest } from '../../errors.ts'
import { LazyList } from '../../json-text.ts'
import { json, metaHeaders } from '../../reply.ts'
import { decodeBody, refusePeer } from '../../request.ts'
import { type Call, type Route, route } from '../../route.ts'
import { type Asked, filtered, handlerDemands, permission } from '../../needs.ts'

const shared = 'sessions are not shared between peers'
/** A numeric LockDelay below this is in seconds, for old clients; otherwise in nanoseconds. */
const secondsBelow = 1000
const nanosecondMs = 1e-6

async function create(call: Call) {
  refusePeer(call, shared)
  const request = decodeBody(call.body.length === 0 ? Buffer.from('{}') : call.body, SessionRequest, { prefix: 'Request decode failed' })
  const node = request.node || askedNode(call)
  call.caller.demand('session', 'write', node)
  const { lockDelayMs: given } = request
  const id = await call.agent.sessions.create({
    name: request.name,
    node,
    lockDelayMs: given > 0 && given < secondsBelow * nanosecondMs ? (given / nanosecondMs) * 1000 : given,
    behavior: request.behavior,
    ttl: request.ttl,
    nodeChecks: [...(request.checks ?? []), ...(request.nodeChecks ?? (request.checks ? [] : [livenessId]))],
    serviceChecks: request.serviceChecks,
  })
  return json({ ID: id })
}

async function destroy(call: Call) {
  refusePeer(call, shared)
  await call.agent.sessions.destroy(idOf(call))
  return json(true)
}

function renew(call: Call) {
  refusePeer(call, shared)
  const session = call.agent.sessions.renew(idOf(call))
  if (!session) throw new MeshError('not-found', `Session id '${call.rest}' not found`)
  return json([encode(Session, session)])
}

function idOf(call: Call): string {
  if (call.rest === '') throw badRequest('Missing session')
  return call.rest
}

async function info(call: Call) {
  refusePeer(call, shared)
  const id = idOf(call)
  const reading = await blockingRead(call, () => call.agent.tables.session(id))
  return json(reading.value ? [encode(Session, reading.value)] : [], metaHeaders(reading))
}

async function list(call: Call) {
  refusePeer(call, shared)
  const reading = await blockingRead(call, () => call.agent.tables.sessions())
  return json(new LazyList(reading.value, each => encode(Session, each)), metaHeaders(reading))
}

async function ofNode(call: Call) {
  refusePeer(call, shared)
  if (call.rest === '') throw badRequest('Missing node name')
  const node = call.rest.toLowerCase()
  const reading = await blockingRead(call, () => call.agent.tables.sessions())
  return json(
    reading.value.filter(each => each.node.toLowerCase() === node).map(each => encode(Session, each)),
    metaHeaders(reading),
  )
}

function nodeOfSession({ unfiltered, rest }: Asked): string | undefined {
  return unfiltered.session(rest).value?.node
}

export const sessionRoutes: Route[] = [
  route('PUT', '/v1/session/create', {
    scope: 'partition',
    mayLag: true,
    needs: handlerDemands('session:write for the node'),
    body: SessionRequest,
    what: 'creates a session',
    handler: create,
  }),
  route('PUT', '/v1/session/destroy/*', {
    scope: 'partition',
    needs: permission('session', 'write', nodeOfSession),
    what: 'destroys a session and releases its locks',
    handler: destroy,
  }),
  route('PUT', '/v1/session/renew/*', {
    scope: 'partition',
    needs: permission('session', 'write', nodeOfSession),
    atLeader: true,
    what: 'renews the TTL of a session',
    handler: renew,
  }),
  route('GET', '/v1/session/info/*', {
    scope: 'partition',
    needs: filtered,
    takes: ['index', 'wait'],
    what: 'returns a session, in a list',
    handler: info,
  }),
  route('GET', '/v1/session/node/*', {
    scope: 'partition',
    needs: filtered,
    takes: ['index', 'wait'],
    what: 'lists the sessions of a node',
    handler: ofNode,
  }),
  route('GET', '/v1/session/list', {
    scope: 'partition',
    needs: filtered,
    takes: ['index', 'wait'],
    what: 'lists sessions',
    handler: list,
  }),
]
