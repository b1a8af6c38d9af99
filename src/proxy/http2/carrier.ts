/** What carries one attempt of an HTTP/2 request to its upstream: a stream of a `Channel`, or a connection of HTTP/1.1 (http1-carrier.ts). */
import type { RequestFields } from './fields.ts'
import type { Http2Stream, StreamOwner } from './wire/stream.ts'

export type CarrierStream = Pick<Http2Stream, 'sendData' | 'sendTrailers' | 'end' | 'reset' | 'expect' | 'consumed' | 'isBlocked'> &
  Partial<Pick<Http2Stream, 'window'>>

export interface Carrier {
  /** The bytes below it. */
  readonly stream: unknown
  /** The server is a proxy of this program, so its reports that it could not reach the app are used. */
  readonly own: boolean
  /** No app was reached through it lately. */
  readonly isAvoided: boolean
  /** The server has asked for no more requests. */
  readonly isClosing: boolean
  /** Sends the head. Undefined if no more requests are taken; nothing was sent then. `end`: there is no body. */
  request(fields: RequestFields, end: boolean, owner: StreamOwner): CarrierStream | undefined
  /** Called once, when the attempt is over or was not begun. */
  release(): void
  /** Gives a multiplexed connection no further requests. */
  drain?(): void
  /** A request on it timed out. */
  suspect(): void
  /** Records a report of the server that it could not reach the app. Returns false if there was one lately. */
  appUnreached(): boolean
}
