/** The request after the proxy has applied rewrites and header changes of its route and split, in the proxy's order. */
import { applyHeaderEdit, type EditableHead, type HeaderEdit } from '../match/header-edit.ts'
import { rewritten, type Rewrite, type SplitPlan, type RoutePlan } from './routing.ts'
import type { RouteFacts } from './route-table.ts'

export class Head implements EditableHead {
  headers: string[]

  constructor(headers: readonly string[]) {
    this.headers = [...headers]
  }

  remove(name: string): void {
    this.headers = this.headers.filter((_, i) => this.headers[i - (i % 2)] !== name)
  }

  append(name: string, value: string): void {
    this.headers.push(name, value)
  }
}

export function forwarded(request: RouteFacts, { rewrite, requestHeaders }: RoutePlan, split: SplitPlan | undefined): RouteFacts {
  if (rewrite === undefined && requestHeaders === undefined && split?.requestHeaders === undefined) return request
  return edited(request, rewrite, [requestHeaders, split?.requestHeaders])
}

export function edited(request: RouteFacts, rewrite: Rewrite | undefined, edits: readonly (HeaderEdit | undefined)[]): RouteFacts {
  const target = rewrite === undefined ? request.target : rewritten(rewrite, request.target, request.path)
  const head = new Head(request.headers)
  for (const edit of edits) if (edit !== undefined) applyHeaderEdit(edit, head)
  return { method: request.method, target, path: target.split('?', 1)[0]!, headers: head.headers }
}

/** A request from method, target and header pairs. Drops client certificate headers, which applications must not set. */
export function requestFacts(method: string, target: string, headers: Iterable<readonly [string, string]>): RouteFacts {
  const lower = Array.from(headers, ([name, value]) => [name.toLowerCase(), value] as const)
  const flat = lower.filter(([name]) => name !== 'x-forwarded-client-cert').flat()
  return { method, path: target.split('?', 1)[0]!, target, headers: flat }
}
