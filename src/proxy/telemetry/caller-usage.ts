/**
 * Counts inbound usage by peer and caller. A peer signs its own certificates and can invent callers, so each peer has its own limit on
 * names. Counting bytes adds no work to a request: the counts are read from the open streams on demand.
 */
import { ChurnSet } from '../../lib/collections/churn.ts'
import { registerCounter, type Registry } from '../../lib/metrics.ts'
import type { UpstreamName } from '../../mesh/snapshot/snapshot.ts'
import { durationBoundsMs, registerDurations } from './durations.ts'
import type { RequestTallies } from './metrics.ts'

/**
 * The number of callers of one service that are counted by name: from this partition (`local`), and from each peer or other partition
 * (`remote`). Further callers are counted as `*`.
 */
export const callerLimits = { local: 256, remote: 64, nameLength: 256 } as const

export interface Usage extends RequestTallies {
  labels: { service: string; caller: string; peer: string; caller_partition?: string }
  /** Connections are counted only for services with the protocol tcp. */
  connections: number
  failedConnections: number
  receivedBytes: number
  sentBytes: number
  /** In-flight requests, or open TCP connections. */
  open: number
}

export interface MeteredStream {
  readonly bytesRead?: number
  readonly bytesWritten?: number
  once(event: 'close', listener: () => void): unknown
}

const labelNames = ['service', 'caller', 'peer', 'caller_partition']

export class CallerUsage {
  /** Usage keyed by service and origin (peer or partition), then by caller. */
  readonly #origins = new Map<string, Map<string, Usage>>()
  /** One function for each open stream, which adds the stream's bytes since the previous call to its caller's usage. */
  readonly #flushes = new ChurnSet<() => void>()

  constructor(registry: Registry) {
    const counter = (name: string, help: string, more: string[], read: (usage: Usage) => [number, object?][]) => {
      registerCounter(registry, { name, help, labelNames: [...labelNames, ...more] }, () =>
        this.read().flatMap(usage => read(usage).map(([count, labels]): [object, number] => [{ ...usage.labels, ...labels }, count])),
      )
    }
    counter(
      'isthmus_proxy_caller_requests_total',
      `Inbound requests by caller, including refused ones. Beyond ${callerLimits.remote} callers of a peer, or ${callerLimits.local} local ones, the caller is *.`,
      ['class'],
      ({ byClass }) => byClass.map(({ count }, i) => [count, { class: i === 0 ? 'none' : `${i}xx` }]),
    )
    registerDurations(
      registry,
      { name: 'isthmus_proxy_caller_request_duration_seconds', help: 'Duration of inbound requests by caller.', labelNames },
      () => this.read(),
    )
    counter('isthmus_proxy_caller_bytes_total', 'Bytes received from and sent to a caller, without TLS overhead.', ['direction'], usage => [
      [usage.receivedBytes, { direction: 'received' }],
      [usage.sentBytes, { direction: 'sent' }],
    ])
    counter('isthmus_proxy_caller_connections_total', 'Inbound connections to a TCP service by caller.', [], usage => [[usage.connections]])
    counter(
      'isthmus_proxy_caller_failed_connections_total',
      'Inbound connections to a TCP service that were refused or revoked, or did not reach the app.',
      [],
      usage => [[usage.failedConnections]],
    )
  }

  of(service: string, { service: name, peer, partition }: UpstreamName): Usage {
    const origin = `${service}\0${peer}\0${partition ?? ''}`
    const callers = this.#origins.get(origin) ?? this.#origins.set(origin, new Map()).get(origin)!
    const hasRoom = callers.size < (peer || partition ? callerLimits.remote : callerLimits.local)
    const caller = callers.has(name) || (hasRoom && name.length <= callerLimits.nameLength) ? name : '*'
    if (!callers.has(caller)) callers.set(caller, unused({ service, caller, peer, ...(partition && { caller_partition: partition }) }))
    return callers.get(caller)!
  }

  /** Adds the stream's bytes to `usage`, both while the stream is open and when it closes. */
  follow(stream: MeteredStream, usage: Usage): void {
    let read = 0
    let written = 0
    const flush = () => {
      const { bytesRead = 0, bytesWritten = 0 } = stream
      usage.receivedBytes += bytesRead - read
      read = bytesRead
      // `bytesWritten` includes queued bytes, so it can decrease when a socket is destroyed.
      if (bytesWritten <= written) return
      usage.sentBytes += bytesWritten - written
      written = bytesWritten
    }
    this.#flushes.add(flush)
    stream.once('close', () => {
      this.#flushes.delete(flush)
      flush()
    })
  }

  /** Returns the current usage. Each call returns the same `Usage` object for the same caller. */
  read(): Usage[] {
    for (const flush of this.#flushes) flush()
    return [...this.#origins.values()].flatMap(callers => [...callers.values()])
  }
}

function unused(labels: Usage['labels']): Usage {
  return {
    labels,
    byClass: [{ count: 0 }, { count: 0 }, { count: 0 }, { count: 0 }, { count: 0 }, { count: 0 }],
    seconds: { count: 0 },
    buckets: new Float64Array(durationBoundsMs.length + 1),
    connections: 0,
    failedConnections: 0,
    receivedBytes: 0,
    sentBytes: 0,
    open: 0,
  }
}
