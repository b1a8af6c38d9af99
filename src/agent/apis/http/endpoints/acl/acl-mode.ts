/** /v1/acl/mode and /v1/acl/report: the ACL mode of this cluster, and the requests that ACLs deny or would deny. */
import { MeshError } from '../../../../../lib/errors.ts'
import { anonymousAccessorId, denyAllAuthorizer } from '../../../../../mesh/acl/authorizer.ts'
import { isUuid } from '../../../../../mesh/acl/names.ts'
import { isGranted, refusalOf } from '../../../../../mesh/acl/permission.ts'
import { policyFor } from '../../../../../mesh/acl/policy-text.ts'
import { aclModes } from '../../../../../mesh/acl/settings.ts'
import { isConnectionAllowed } from '../../../../../mesh/config/intention.ts'
import { RecordedDenials, serverApi } from '../../../../../wire/cluster/server-link.ts'
import { ModeRequest, type DenialJson } from '../../../../../wire/api/acl.ts'
import type { PartitionAccess } from '../../../../identity/acl/partition-access.ts'
import { type Denied, mergedDenials, recordedDenials } from '../../../../mesh/members/recorded-denials.ts'
import { badRequest } from '../../errors.ts'
import { forwardingHeaders, isForwarded, isLocal } from '../../guard.ts'
import { handlerDemands, needsNothing } from '../../needs.ts'
import { json } from '../../reply.ts'
import { decodeBody } from '../../request.ts'
import { type Call, type Route, route, type ServerCall } from '../../route.ts'

/** Requires an `acl` permission, whatever the ACL mode. Until a management token exists, any caller on this machine is allowed instead. */
function demandManager(call: Call, access: 'read' | 'write'): void {
  const { acl } = call.agent
  if (!acl.isBootstrapped) {
    if (isFromHere(call)) return
    throw new MeshError(
      'permission-denied',
      'Permission denied: there is no management token yet, so this is for callers on the machine of the agent; run "isthmus acl bootstrap" there',
    )
  }
  const resolved = acl.resolver.resolve(call.token)
  if (resolved instanceof MeshError) throw resolved
  if (!resolved.authorizer.allows('acl', access)) throw refusalOf(resolved.accessorId, { resource: 'acl', access })
}

/** An agent may listen only on a network address. Clients on its machine then connect from that address. */
export function isFromHere(call: Call): boolean {
  const { origin, agent } = call
  const headers = Object.fromEntries(forwardingHeaders.map(name => [name, call.header(name)]))
  const isOwnAddress = origin.kind === 'tcp' && agent.config.listeners.some(({ host }) => host === origin.address)
  return isOwnAddress ? !isForwarded(headers) : isLocal(origin, headers)
}

async function readMode(call: ServerCall) {
  const { acl } = call.agent
  // Another server may have changed the mode. A server that is cut off from the store reports the last mode that it knows.
  await call.unfiltered.catchUp()?.catch(() => {})
  return json({
    Mode: acl.mode,
    DefaultPolicy: acl.resolver.defaultPolicy,
    DefaultIntentionPolicy: acl.defaultIntentionPolicy,
    Bootstrapped: acl.isBootstrapped,
    HasManagementToken: acl.isManaged,
  })
}

async function writeMode(call: ServerCall) {
  const { mode } = decodeBody(call.body, ModeRequest, { prefix: 'Request decode failed' })
  const known = aclModes.find(each => each === mode.toLowerCase())
  if (known === undefined) throw badRequest(`Mode ${JSON.stringify(mode)} is unknown; it is one of: ${aclModes.join(', ')}`)
  demandManager(call, 'write')
  await call.unfiltered.catchUp()
  await call.agent.acl.setMode(known)
  return readMode(call)
}

/**
 * Groups denials by token, with the missing rules. Clients without a token are grouped by address, because each needs a token of its own.
 * Denials that the token or an intention has since come to allow are left out.
 */
async function report(call: Call) {
  demandManager(call, 'read')
  const { acl } = call.agent
  const callers = new Map<string, Denied[]>()
  const others = await call.agent.others?.ask(serverApi.denials, RecordedDenials)
  const recorded = mergedDenials([recordedDenials(acl.denials), ...(others?.values() ?? [])])
  for (const each of recorded.denials) {
    if (isMended(acl, each)) continue
    const isShared = each.accessorId === '' || each.accessorId === anonymousAccessorId
    const key = isShared ? `${each.accessorId} ${each.from}` : each.accessorId
    callers.set(key, [...(callers.get(key) ?? []), each])
  }
  const tokens = [...callers.values()].map(denials => {
    const { accessorId } = denials[0]!
    const permissions = denials.flatMap(each => each.permission ?? [])
    const present = acl.resolver.authorizerOf(accessorId) ?? denyAllAuthorizer
    return {
      AccessorID: accessorId,
      Description: acl.tokens.read(accessorId).value?.description ?? '',
      Denials: denials.map(shown),
      Rules: policyFor(permissions, present),
    }
  })
  const intentions = call.unfiltered.enforcedIntentions().value
  // List only calls that depend on the default policy. If an intention decides a call, both defaults give the same result.
  const isOpen = ({ source, destination }: RecordedDenials['calls'][number]) =>
    isConnectionAllowed(intentions, source, destination, 'allow') !== isConnectionAllowed(intentions, source, destination, 'deny')
  const calls = recorded.calls.filter(isOpen).map(({ source, destination, lastMs }) => ({
    Source: source,
    Destination: destination,
    ...(lastMs !== undefined && { Last: new Date(lastMs).toISOString() }),
  }))
  return json({ Mode: acl.mode, DefaultPolicy: acl.resolver.defaultPolicy, Tokens: tokens, CallsWithoutIntention: calls })
}

/** Whether a denial is obsolete, because its token has since gained the permission or was deleted. */
function isMended({ resolver, tokens }: PartitionAccess, { accessorId, permission }: Denied): boolean {
  if (accessorId !== anonymousAccessorId && isUuid(accessorId) && tokens.read(accessorId).value === undefined) return true
  const present = resolver.authorizerOf(accessorId)
  return present !== undefined && permission !== undefined && isGranted(present, permission)
}

function shown({ from, request, permission, count, firstMs, lastMs, certificateUntilMs }: Denied): DenialJson {
  return {
    From: from,
    Request: request,
    Resource: permission?.resource ?? 'token',
    Access: permission?.access ?? '',
    Name: permission?.name ?? '',
    IsPrefix: permission?.of !== undefined,
    Count: count,
    First: new Date(firstMs).toISOString(),
    Last: new Date(lastMs).toISOString(),
    ...(certificateUntilMs !== undefined && { CertificateUntil: new Date(certificateUntilMs).toISOString() }),
  }
}

const manages = 'while there is no management token, a caller on this machine'

export const aclModeRoutes: Route[] = [
  route('GET', '/v1/acl/mode', {
    needs: needsNothing('every client finds out by its requests'),
    what: 'returns the ACL mode',
    handler: readMode,
    agentLocal: true,
    relayed: true,
  }),
  route('PUT', '/v1/acl/mode', {
    body: ModeRequest,
    needs: handlerDemands(`acl:write in every mode; ${manages}`),
    what: 'switches ACLs for the whole cluster: off, report or enforce',
    handler: writeMode,
    agentLocal: true,
    relayed: true,
  }),
  route('GET', '/v1/acl/report', {
    scope: 'partition',
    needs: handlerDemands(`acl:read in every mode; ${manages}`),
    what: 'lists actual or would-be denials, and the rules that would allow them',
    handler: report,
    agentLocal: true,
    relayed: true,
  }),
]
