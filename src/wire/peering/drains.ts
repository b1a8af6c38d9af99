/** The requests and responses of `isthmus drain`. */
import * as z from 'zod'

export const drainsPath = '/v1/isthmus/drains'
export const drainCallsPath = '/v1/isthmus/drains/calls'

const name = z.string().min(1).max(256)

/** Without `peer`, the request is about this cluster. Without `services`, it is about all of them. */
export const DrainRequest = z.object({
  peer: name.optional(),
  services: z.array(name).max(1000).optional(),
  dryRun: z.boolean().optional(),
})

export interface DrainJson {
  /** Empty for this cluster. */
  Peer: string
  /** Absent if all services are drained. */
  Services?: string[] | undefined
  Since: string
}

/** The effect of a drain on one service, by the config entries and the present health. */
export interface DrainedService {
  /** The service as `isthmus why` names it. */
  Service: string
  IsTcp: boolean
  /** The targets that take over the calls of this cluster's callers. */
  MovesTo: string[]
  /** The called names and subsets that lead to this service, and have no other healthy target. */
  StaysFor: string[]
  /** The other services of this cluster that answer its calls. It is absent unless the drain names the service. */
  RoutedTo?: string[] | undefined
  /** The partners to which the service is exported. Their own entries decide whether their calls have another target. */
  Peers: { Peer: string; Obstacle?: string | undefined }[]
}

/** The calls of one caller that still reach a drained service. */
export interface RemainingCalls {
  /** Empty if the calls come from outside the mesh, or cannot be measured. */
  Caller: string
  Service: string
  /** Requests and new TCP connections per second, over the last 10 s. */
  Rate: number
  /** In-flight requests and open TCP connections. */
  Open: number
  Reason: 'no-alternative' | 'open-connection' | 'routed' | 'consul' | 'envoy' | 'guest' | 'edge' | 'other-release' | 'unmeasured'
  Text: string
}

export interface DrainCalls {
  /** False until all proxies have had the time to report. */
  IsComplete: boolean
  Calls: RemainingCalls[]
}
