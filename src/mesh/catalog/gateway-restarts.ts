/**
 * A mesh gateway cannot ask callers to drain a connection whose bytes it only forwards. After a hot restart, the new process therefore
 * registers a random ID in its service meta. Every forwarded connection has a proxy of the gateway's partition at one end. That proxy gets
 * the IDs with its snapshot, and drains its connections through gateways when a new ID appears.
 */
import type { CheckServiceNode } from './service.ts'

export const restartMetaKey = 'isthmus-restart'

export function restartsOf(gateways: readonly CheckServiceNode[]): string[] {
  return gateways.flatMap(({ service }) => service.meta?.[restartMetaKey] ?? [])
}

export function hasNewRestart(before: readonly string[] | undefined, now: readonly string[] | undefined): boolean {
  return now?.some(id => before?.includes(id) !== true) === true
}
