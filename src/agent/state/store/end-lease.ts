/** Revokes a lease at shutdown, so that other servers need not wait for its TTL. If the store is unreachable, the lease expires by itself. */
import type { Lease } from './store.ts'

const timeoutMs = 1000

/** Waits for `running`, work in progress that may still acquire the lease, and then revokes the lease. Gives up after `timeoutMs`. */
export async function endLease(running: Promise<unknown> | undefined, lease: () => Lease | undefined): Promise<void> {
  const end = async () => {
    await running
    await lease()?.revoke()
  }
  // Use a real timer, not the `Clock`: during shutdown, nothing else may keep the process alive.
  let timer: NodeJS.Timeout | undefined
  const late = new Promise<void>(resolve => (timer = setTimeout(resolve, timeoutMs)))
  await Promise.race([end().catch(() => {}), late])
  clearTimeout(timer)
}
