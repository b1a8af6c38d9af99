/** Metrics of the writes to the store. Reads come from memory. */
import { MeshError } from '../../../lib/errors.ts'
import { Counter, Histogram, latencyBuckets, type Registry } from '../../../lib/metrics.ts'

interface WriteObserver {
  succeeded(): void
  /** Called only for failures of the store itself, not for invalid requests. */
  failed(error: unknown): void
}

/** Returns the function that measures a write which has just begun. */
export function storeMetrics(registry: Registry, observer?: WriteObserver): (write: Promise<unknown>) => void {
  const durations = new Histogram({
    name: 'isthmus_agent_store_write_duration_seconds',
    help: 'Latency of store writes on this server.',
    buckets: latencyBuckets,
    registers: [registry],
  })
  const errors = new Counter({
    name: 'isthmus_agent_store_errors_total',
    help: 'Writes that failed because of the store: a full or broken disk, or an etcd without quorum or space.',
    registers: [registry],
  })
  return write => {
    const end = durations.startTimer()
    write.then(
      () => {
        end()
        observer?.succeeded()
      },
      (error: unknown) => {
        // Other error codes blame the request, such as its size, and not the store.
        if (error instanceof MeshError && error.code !== 'unavailable' && error.code !== 'internal') return
        errors.inc()
        observer?.failed(error)
      },
    )
  }
}
