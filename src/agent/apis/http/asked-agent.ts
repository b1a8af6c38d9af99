/** Helpers for results that depend on which agent the client sent its request to. Client agents relay such requests to a server. */
import { askedNodeHeader } from './other-servers.ts'
import type { CommonCall } from './route.ts'

type Asked = Pick<CommonCall, 'origin' | 'agent' | 'header'>

/** Returns the node of the agent that the client sent its request to. */
export function askedNode({ origin, agent, header }: Asked): string {
  const told = origin.kind === 'server' ? header(askedNodeHeader.toLowerCase()) : undefined
  if (told !== undefined) return decodeURIComponent(told)
  return origin.kind === 'node' ? origin.node : agent.config.nodeName
}

/** The node that `near` names. */
export function nearNode(call: Asked, near: string): string {
  return near === '_agent' || near === '_ip' ? askedNode(call) : near
}

/** Sorts by `?near=`. Network distances are not measured, so this only moves the items on that node to the front. */
export function nearFirst<T>(call: CommonCall, all: readonly T[], nodeOf: (each: T) => string): readonly T[] {
  const near = call.query.get('near')
  if (near === '') return all
  const node = nearNode(call, near).toLowerCase()
  const isThere = (each: T) => nodeOf(each).toLowerCase() === node
  return [...all.filter(isThere), ...all.filter(each => !isThere(each))]
}
