/**
 * Checks for configuration keys that restrict access in Consul but have no effect here. A new agent refuses to start with them. An agent
 * with existing data starts, so that an upgrade does not stop it, and fails `check`.
 */
import { MeshError } from '../../lib/errors.ts'
import type { Unenforced } from '../../mesh/config/entry-problems.ts'
import { hasJoined, hasOwnData, sharesStore } from './own-data.ts'
import type { UnservedConfig } from './unserved.ts'

export function unenforcedKeys({ serfLanAllowedCidrs, tls, limits }: UnservedConfig): Unenforced[] {
  const rows = [
    ['serf_lan_allowed_cidrs', Boolean(serfLanAllowedCidrs?.length), 'restrict ports.server with a firewall'],
    ['tls.grpc.verify_incoming', tls?.grpc?.verifyIncoming, 'authenticate Envoys with ACL tokens'],
    ['limits.request_limits.mode', limits?.requestLimits?.mode === 'enforcing', 'use limits.http_max_conns_per_client'],
  ] as const
  return rows.flatMap(([key, isSet, instead]) =>
    isSet ? { text: `${key} is not enforced`, advice: `${instead}, and remove the key` } : [],
  )
}

/** Returns the warnings, or throws if the agent has no data yet. */
export function checkUnenforcedKeys(unserved: UnservedConfig, dataDir: string | undefined): string[] {
  const problems = unenforcedKeys(unserved).map(({ text, advice }) => `${text}; ${advice}`)
  if (problems.length === 0 || hasOwnData(dataDir) || sharesStore(dataDir) || hasJoined(dataDir)) return problems
  throw new MeshError('invalid', problems.join('\n'))
}
