/** The instances of a service outside the mesh, for one server name. At a terminating gateway they take the place of a sidecar's app. */
import type { ByteStream } from '../io/byte-stream.ts'
import type { HttpFacts } from '../../mesh/match/http-facts.ts'
import type { RequestAttempts } from '../../mesh/balance/request-attempts.ts'
import type { Hashable } from '../../mesh/balance/request-hash.ts'
import type { Outcome, Refused } from '../http1/request-handler.ts'
import type { RequestRecord } from '../telemetry/request-record.ts'
import type { Upstream } from '../upstream/upstream.ts'

export interface OutsideService {
  readonly upstream: Pick<Upstream, 'connect' | 'connectHttp2' | 'resume' | 'plan'>
  /** Replaces the Host of requests, if the service is registered by a host name. */
  readonly host: string | undefined
  /** Returns the service as this kind of caller reaches it. Partners have their own connections if an instance is on loopback. */
  forCaller(isPartner: boolean): OutsideService
  /** Counts an authorized request towards the limits, and sets its hash and timeout. Returns the refusal, if any. */
  enter(attempts: RequestAttempts, head: Hashable, record: RequestRecord): Refused | undefined
  /** Completes the record of a request. Must be called before `attempts.end`. */
  leave(attempts: RequestAttempts, record: RequestRecord, outcome: Outcome): void
  /** Opens a connection for a tunnel. Undefined if that fails: the record has the cause. */
  dial(record: RequestRecord): Promise<ByteStream | undefined>
}

/** Copies a head that is about to be edited, so that an open stream can later be authorized again on what the caller really sent. */
export function asSent({ method, path, target, headers, authority }: HttpFacts): HttpFacts {
  return { method, path, target, headers: [...headers], ...(authority !== undefined && { authority }) }
}
