/** Decides which processes of a host `isthmus up` replaces, and how. A process that is up to date is not touched. */
import type { Digests, Role } from './host.ts'

export type Action = 'keep' | 'restart' | 'hot-restart'

export interface RestartFacts {
  /** The digests of the last successful run; undefined before the first. */
  applied: Digests | undefined
  wanted: Digests
  running: readonly Role[]
  /** The running gateway differs from the wanted one only by `--bind`. A hot restart applies that, and keeps the public port open. */
  isOnlyRebound: boolean
}

export interface RestartPlan {
  actions: Record<Role, Action>
  /** The digests to store before the first action. Those of stale processes are empty, so that the next run repeats a failed action. */
  interim: Digests | undefined
}

export function planRestarts({ applied, wanted, running, isOnlyRebound }: RestartFacts): RestartPlan {
  const isStale = (role: Role) => !running.includes(role) || applied?.[role] !== wanted[role]
  const actionOf = (role: Role): Action => {
    if (role === 'gateway' && isOnlyRebound) return 'hot-restart'
    if (isStale(role)) return 'restart'
    if (applied?.program === wanted.program) return 'keep'
    // Proxies keep serving while their agent restarts.
    return role === 'agent' ? 'restart' : 'hot-restart'
  }
  const byRole = <T>(of: (role: Role) => T) => ({ agent: of('agent'), gateway: of('gateway'), sidecars: of('sidecars') })
  return {
    actions: byRole(actionOf),
    interim: applied && { ...applied, ...byRole(role => (isStale(role) ? '' : applied[role])) },
  }
}
