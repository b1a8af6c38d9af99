/** One attempt to send a request to an upstream. The stream reserved on the connection is released exactly once. */
import type { Carrier, CarrierStream } from './carrier.ts'
import type { RequestFields } from './fields.ts'
import type { Head } from './wire/session.ts'
import type { EndedBy, StreamOwner } from './wire/stream.ts'

export interface AttemptOwner {
  /** Called for each header list: interim responses, the final one, and trailers. */
  responseHeaders(attempt: Attempt, head: Head, end: boolean): void
  responseData(attempt: Attempt, bytes: Buffer, end: boolean): void
  /** Called when more of the request body was sent. */
  requestDataSent(attempt: Attempt): void
  /** `connectionLost`: the whole connection has ended. */
  attemptClosed(attempt: Attempt, code: number, connectionLost: boolean): void
}

export class Attempt implements StreamOwner {
  readonly closesWindow = true
  readonly channel: Carrier
  /** True if the attempt's connection recently reported an unreachable app, and was chosen only because all other connections had too. */
  readonly isLastResort: boolean
  /** The upstream stream. Undefined if the connection accepted no more streams, in which case nothing was sent. */
  readonly stream: CarrierStream | undefined
  /** Body bytes sent so far. */
  sentBytes = 0
  private readonly owner: AttemptOwner

  /** `end`: the request has no body. */
  constructor(owner: AttemptOwner, channel: Carrier, fields: RequestFields, end: boolean) {
    this.owner = owner
    this.channel = channel
    this.isLastResort = channel.isAvoided
    this.stream = channel.request(fields, end, this)
    if (this.stream === undefined) channel.release()
  }

  send(bytes: Buffer, end: boolean): void {
    this.sent(this.stream!.sendData(bytes, end))
  }

  /** Resets the stream, because the response is no longer needed. */
  cancel(code: number): void {
    this.stream!.reset(code)
  }

  headers(head: Head, end: boolean): void {
    this.owner.responseHeaders(this, head, end)
  }

  data(bytes: Buffer, end: boolean): void {
    this.owner.responseData(this, bytes, end)
  }

  sent(length: number): void {
    this.sentBytes += length
    this.owner.requestDataSent(this)
  }

  closed(code: number, by: EndedBy): void {
    this.channel.release()
    this.owner.attemptClosed(this, code, by === 'session')
  }
}
