/** Simulates how the proxies on a request's path rewrite it and change its headers. Used for diagnostics. */
import { applyHeaderEdit, type EditableRequest } from '../match/header-edit.ts'
import { normalizeInbound } from '../match/normalization.ts'
import type { RequestNormalization } from '../config/entry-members.ts'
import { hostOfRoute, rewritten, type SplitPlan, type RoutePlan } from './routing.ts'
import type { RouteFacts } from '../match/http-facts.ts'
import { rewriteHost } from '../match/host-rewrite.ts'

/** A copy of a request, on which diagnostics run the code that edits real requests. */
export class SimulatedRequest implements EditableRequest {
  readonly method: string
  target: string
  path: string
  headers: string[]

  constructor({ method, target, path, headers }: RouteFacts) {
    this.method = method
    this.target = target
    this.path = path
    this.headers = [...headers]
  }

  get upgrade(): string | undefined {
    return this.get('upgrade')
  }

  get(name: string): string | undefined {
    return this.headers.find((_, i) => i % 2 === 1 && this.headers[i - 1] === name)
  }

  retarget(target: string): void {
    this.target = target
    this.path = target.split('?', 1)[0]!
  }

  remove(name: string): void {
    this.headers = this.headers.filter((_, i) => this.headers[i - (i % 2)] !== name)
  }

  append(name: string, value: string): void {
    this.headers.push(name, value)
  }
}

export function forwarded(request: RouteFacts, route: RoutePlan, split: SplitPlan | undefined): RouteFacts {
  const { rewrite, requestHeaders } = route
  if (rewrite === undefined && requestHeaders === undefined && split?.requestHeaders === undefined) return request
  const head = new SimulatedRequest(request)
  if (rewrite !== undefined) head.retarget(rewritten(rewrite, head.target, head.path))
  const host = hostOfRoute(route, split)
  if (host !== undefined) rewriteHost(head, host)
  for (const edit of [requestHeaders, split?.requestHeaders]) if (edit !== undefined) applyHeaderEdit(edit, head)
  return head
}

/** Returns the request as intentions see it, or the reason why normalization rejects it. */
export function afterNormalization(settings: RequestNormalization | undefined, request: RouteFacts): RouteFacts | string {
  const head = new SimulatedRequest(request)
  const refusal = normalizeInbound(settings, head, () => '00000000-0000-4000-8000-000000000000')
  return refusal ? `${refusal.text}: RequestNormalization of the mesh entry responds with ${refusal.status}` : head
}

/** A request from method, target and header pairs. Drops client certificate headers, which applications must not set. */
export function requestFacts(method: string, target: string, headers: Iterable<readonly [string, string]>): RouteFacts {
  const lower = Array.from(headers, ([name, value]) => [name.toLowerCase(), value] as const)
  const flat = lower.filter(([name]) => name !== 'x-forwarded-client-cert').flat()
  return { method, path: target.split('?', 1)[0]!, target, headers: flat }
}
