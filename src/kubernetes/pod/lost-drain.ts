/** Detects a lost drain: the app of a terminating pod exited before its callers had disconnected. */
import { setTimeout as delay } from 'node:timers/promises'
import { checkTcp } from '../../checks/tcp.ts'
import { hostPort } from '../../lib/net/address.ts'
import type { RunningSidecar } from '../../proxy/sidecar.ts'

export type Draining = Pick<RunningSidecar, 'callers' | 'appPort' | 'endInbound'>

const pollMs = 100
const timeoutMs = 1000

/**
 * Resolves with true if the app has exited before the drain ended. Call this when the drain begins. An app that exits also closes the
 * connections of TCP callers, which looks like a successful drain. So the app's port is probed after the last caller has gone.
 */
export async function isDrainLost(sidecar: Draining, appHosts: readonly string[], ended: Promise<unknown>): Promise<boolean> {
  const port = sidecar.appPort()
  if (sidecar.callers() === 0 || port === undefined) return false
  const isOver = ended.then(() => true)
  while (sidecar.callers() > 0) if (await Promise.race([isOver, delay(pollMs, false)])) break
  const attempts = appHosts.map(host => checkTcp({ tcp: hostPort(host, port), timeoutMs }, AbortSignal.timeout(2 * timeoutMs)))
  return (await Promise.all(attempts)).every(({ status }) => status !== 'passing')
}
