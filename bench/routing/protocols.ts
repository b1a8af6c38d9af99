/** What the apps and the caller of the routing lab agree on. An app responds with the name of its instance. */
import type { MethodDefinition } from '@grpc/grpc-js'

export type Protocol = 'http' | 'grpc' | 'tcp'

/** An instance without a fault responds at once. `errors` is HTTP's 503 or gRPC's UNAVAILABLE. */
export type Fault = 'slow' | 'hangs' | 'errors' | Capacity
export const slowMs = 600

/** An instance that serves one queue in order. It also does the work of callers that have given up. */
export interface Capacity {
  callsPerSecond: number
  /** A call that would wait longer fails at once. Absent for an unlimited queue. */
  maxWaitMs?: number
}

/** The apps of a cluster accept their faults at this port. NAT forwards it. */
export const controlPort = 9400
export const appPort = (index: number) => 8100 + index

export const whoMethod: MethodDefinition<string, string> = {
  path: '/lab.Api/Who',
  requestStream: false,
  responseStream: false,
  requestSerialize: text => Buffer.from(text),
  requestDeserialize: String,
  responseSerialize: text => Buffer.from(text),
  responseDeserialize: String,
}
