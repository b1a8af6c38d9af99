/** Detects a lost drain: the app of a terminating pod exited before its callers had disconnected. */
import { connect } from 'node:net'
import { setTimeout as delay } from 'node:timers/promises'
import type { RunningSidecar } from '../../proxy/sidecar.ts'

export type Draining = Pick<RunningSidecar, 'callers' | 'appPort' | 'endInbound'>

const pollMs = 100
const timeoutMs = 2000

/**
 * Resolves with true if the app has exited before the drain ended. Call this when the drain begins. An app that exits also closes the
 * connections of TCP callers, which looks like a successful drain. So the app's port is probed after the last caller has gone.
 */
export async function isDrainLost(sidecar: Draining, appHosts: readonly string[], ended: Promise<unknown>): Promise<boolean> {
  const port = sidecar.appPort()
  if (sidecar.callers() === 0 || port === undefined) return false
  const isOver = ended.then(() => true)
  while (sidecar.callers() > 0) if (await Promise.race([isOver, delay(pollMs, false)])) break
  return (await Promise.all(appHosts.map(host => isRefused(host, port)))).every(Boolean)
}

/** Only a refusal shows that the app has exited. A timeout can also mean that the app is busy, or that this process was stalled. */
function isRefused(host: string, port: number): Promise<boolean> {
  const socket = connect({ host, port, timeout: timeoutMs })
  return new Promise<boolean>(resolve => {
    socket.on('connect', () => resolve(false)).on('timeout', () => resolve(false))
    socket.on('error', (error: NodeJS.ErrnoException) => resolve(error.code === 'ECONNREFUSED'))
  }).finally(() => socket.destroy())
}
