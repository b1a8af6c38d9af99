/**
 * Runs a handler so that the audit log records its operation and caller, and adds the access report to the response. This applies to every
 * route that writes, except those in `unaudited`.
 */
import { unescape } from 'node:querystring'
import type { AdviceText } from '../../../lib/text/advice.ts'
import { visible } from '../../../lib/text/escaped-text.ts'
import { anonymousAccessorId } from '../../../mesh/acl/authorizer.ts'
import { accessHeaders } from '../../../wire/sharing/access-report.ts'
import { claimedFileHeader, claimedLifetimeHeader, claimedUserHeader } from '../../../wire/views/audit.ts'
import type { Resolved } from '../../identity/acl/resolver.ts'
import { actingAs } from '../../lib/actor.ts'
import { operationOf } from '../../state/audit/operations.ts'
import { reportAccess } from '../../operations/access/report.ts'
import { type Call, type RouteWith, type CommonCall, isAtServer } from './route.ts'
import type { CommonParts } from './parts.ts'
import { type Reply, withNotes } from './reply.ts'

/** Routes of frequent writes that change no audited data. They are full paths, not prefixes, so that a new route is audited by default. */
const unaudited = new Set(
  [
    'kv/*',
    'txn',
    'event/fire/*',
    'coordinate/update',
    'agent/connect/authorize',
    ...['create', 'destroy/*', 'renew/*'].map(each => `session/${each}`),
    ...['register', 'deregister'].map(each => `catalog/${each}`),
    ...['register', 'deregister/*', 'maintenance/*'].map(each => `agent/service/${each}`),
    ...['register', 'deregister/*', 'pass/*', 'warn/*', 'fail/*', 'update/*'].map(each => `agent/check/${each}`),
    ...['traffic', 'tap', 'serving', 'names', 'sign', 'default-call', 'observed'].map(each => `internal/isthmus/${each}/:proxy`),
    'internal/isthmus/proxy-node/:node',
    'internal/isthmus/answer/:id',
    'internal/isthmus/confirm/:ask/:process/:proxy',
  ].map(path => `/v1/${path}`),
)

export function handleAttributed<Parts extends CommonParts>(
  route: RouteWith<Parts>,
  call: Call<Parts>,
  from: () => string,
): Reply | Promise<Reply> {
  if (route.method === 'GET' || unaudited.has(route.path)) return route.handler(call)
  const request = `${route.method} ${route.path}`
  // A login uses its own credential instead of a token, and its handler records that credential.
  const token = route.scope === 'login' ? undefined : tokenOf(call)
  const isServiceOwner = token?.authorizer.allows('mesh', 'write') === false
  const claimedFile = claimedFileText(unescape(call.header(claimedFileHeader) ?? '')) || undefined
  const claimedLifetime = unescape(call.header(claimedLifetimeHeader) ?? '').slice(0, 64) || undefined
  const origin = { claimedUser: claimedUserOf(call), claimedFile, claimedLifetime, from: from(), request }
  const keptClosed: AdviceText[] = []
  return actingAs({ operation: operationOf(request), token, isServiceOwner, ...origin, changes: [], keptClosed }, async () => {
    const reply = withNotes(await route.handler(call), keptClosed)
    const report = isAtServer(call) && (await reportAccess(call))
    return report ? { ...reply, headers: { ...reply.headers, ...accessHeaders(report) } } : reply
  })
}

/** Limits a client's claim of a file, and escapes its control characters. */
export function claimedFileText(path: string): string {
  return visible(path.slice(-256))
}

/** Replaces spaces and punctuation, so that the claim cannot pass for another part of a printed record. */
function claimedUserOf(call: CommonCall): string | undefined {
  const name = unescape(call.header(claimedUserHeader) ?? '')
  return name.slice(0, 64).replaceAll(/[^\p{L}\p{N}_.@\\$-]/gu, '?') || undefined
}

/** Resolves the token for the audit log. A valid token is recorded even while ACLs are off, because enabling them requires one. */
function tokenOf(call: CommonCall): Resolved | undefined {
  const { resolver } = call.agent
  try {
    const resolved = resolver.resolve(call.token)
    return resolved instanceof Error || (resolver.mode === 'off' && resolved.accessorId === anonymousAccessorId) ? undefined : resolved
  } catch {
    // The request has two different tokens, which routes that need no token accept. No token is recorded.
    return undefined
  }
}
