/**
 * Handles a request at an HTTP listener of an ingress or API gateway. The gateway, `why` and `whatif` all follow the same steps: call
 * `admitAtEdge`, verify the JWTs that it requires (edge-tokens.ts), and call `applyTarget`. The gateway does so for one random target, the
 * other two for each target. Both functions edit the request head.
 */
import type { JwtRequirement } from '../config/intention-entry.ts'
import { applyHeaderEdit, type EditableRequest } from '../match/header-edit.ts'
import { isHttp2 } from '../config/protocol.ts'
import { rewritten } from '../routing/routing.ts'
import { hasDotSegment, withoutDotSegments, type EdgeRoutes, type RulePlan, type TargetPlan } from './edge-routes.ts'
import { rewriteHost } from '../match/host-rewrite.ts'

/** The client of a connection to the gateway. */
export interface EdgeClient {
  address: string
  scheme: 'http' | 'https'
}

/** Headers that clients must not set. Apps that ran behind Envoy may trust the `x-envoy-` ones. */
const notFromClients = ['x-forwarded-for', 'x-forwarded-proto', 'x-envoy-internal', 'x-envoy-original-path', 'x-envoy-external-address']

export type EdgeDecision =
  | { result: 'redirect' | 'bad-path' | 'no-rule'; rule?: RulePlan }
  | { result: 'routed'; rule: RulePlan; needed: readonly JwtRequirement[] }

export function admitAtEdge(
  { routes, redirectPort }: { routes: EdgeRoutes; redirectPort: number | undefined },
  authority: string,
  head: EditableRequest,
  client: EdgeClient,
): EdgeDecision {
  if (redirectPort !== undefined) return { result: 'redirect' }
  if (hasDotSegment(head.path)) {
    const path = withoutDotSegments(head.path)
    if (path === undefined) return { result: 'bad-path' }
    head.retarget(path + head.target.slice(head.path.length))
  }
  setForwardedHeaders(head, client)
  const rule = routes.rule(authority, head)
  if (rule === undefined) return { result: 'no-rule' }
  const needed = rule.targets.length === 0 ? [] : routes.requirements(rule, authority, head)
  return needed === undefined ? { result: 'bad-path', rule } : { result: 'routed', rule, needed }
}

export type TargetRefusal = 'bad-path' | 'unsupported-upgrade'

/** Applies a target's path rewrite and header changes to the request. `protocol` is the protocol of the target's service. */
export function applyTarget(target: TargetPlan, protocol: string, head: EditableRequest, client: EdgeClient): TargetRefusal | undefined {
  if (isHttp2(protocol) && head.upgrade?.toLowerCase() === 'websocket') return 'unsupported-upgrade'
  if (target.rewrite !== undefined) {
    head.retarget(rewritten(target.rewrite, head.target, head.path))
    // A rewrite can create a dot segment: removing the prefix `/api` from `/api../x` leaves `../x`.
    if (hasDotSegment(head.path)) return 'bad-path'
  }
  const host = hostOfTarget(target)
  if (host !== undefined) rewriteHost(head, host)
  for (const edit of target.requestHeaders) applyHeaderEdit(edit, head, client.address)
  return undefined
}

export function hostOfTarget({ requestHeaders }: TargetPlan): string | undefined {
  return requestHeaders.findLast(each => each.host !== undefined)?.host
}

/** The last address in X-Forwarded-For is the one that this gateway saw; those before it are untrusted. */
function setForwardedHeaders(head: EditableRequest, { address, scheme }: EdgeClient): void {
  let before = ''
  if (head.get('x-forwarded-for') !== undefined) {
    const { headers } = head
    for (let i = 0; i < headers.length; i += 2)
      if (headers[i] === 'x-forwarded-for' && headers[i + 1] !== '') before += `${headers[i + 1]!}, `
  }
  for (const name of notFromClients) head.remove(name)
  head.append('x-forwarded-for', before + address)
  head.append('x-forwarded-proto', scheme)
}
