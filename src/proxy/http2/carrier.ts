/** A carrier transports one attempt of an HTTP/2 request to its upstream. It is a `Channel`, or an HTTP/1.1 connection (http1-carrier.ts). */
import type { RequestFields } from './fields.ts'
import type { Http2Stream, StreamOwner } from './wire/stream.ts'

export type CarrierStream = Pick<Http2Stream, 'sendData' | 'sendTrailers' | 'end' | 'reset' | 'expect' | 'consumed' | 'isBlocked'> &
  Partial<Pick<Http2Stream, 'window' | 'session'>>

export interface Carrier {
  /** The underlying byte stream. */
  readonly stream: unknown
  /** The server is an isthmus proxy, so its reports of an unreachable app are trusted. */
  readonly own: boolean
  /** The server has recently reported that it could not reach its app. */
  readonly isAvoided: boolean
  /** The server has asked for no more requests. */
  readonly isClosing: boolean
  /** Sends the request head. Returns undefined, and sends nothing, if the carrier accepts no more requests. `end`: there is no body. */
  request(fields: RequestFields, end: boolean, owner: StreamOwner): CarrierStream | undefined
  /** Must be called once, when the attempt has ended or could not begin. */
  release(): void
  /** Stops assigning new requests to a multiplexed connection. */
  drain?(): void
  /** Called when a request has timed out, so that the carrier can check whether its connection is still alive. */
  suspect(): void
  /** Records the server's report that it could not reach its app. Returns false if the server had already reported that recently. */
  appUnreached(): boolean
}
