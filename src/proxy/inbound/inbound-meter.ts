/**
 * Attributes the traffic of one inbound connection to its caller, whose counters are looked up once. A mesh gateway that terminates TLS
 * sends the requests of many callers on one connection: there each request is attributed separately, with the bytes of its bodies.
 */
import { isOwnGateway } from '../../mesh/authorization/authorize.ts'
import type { SidecarBinding } from '../control/binding.ts'
import type { Outcome } from '../http1/request-handler.ts'
import type { CallerUsage, MeteredStream, Usage } from '../telemetry/caller-usage.ts'
import { recordRequest } from '../telemetry/metrics.ts'
import type { RequestRecord } from '../telemetry/request-record.ts'
import { callerOf } from '../telemetry/caller.ts'

export class InboundMeter {
  readonly #callers: CallerUsage
  readonly #binding: () => SidecarBinding
  readonly #uri: string
  readonly #isGateway: boolean
  /** The X-Forwarded-Client-Cert that `#usage` was looked up for. */
  #xfcc: string | undefined
  #usage: Usage

  constructor(callers: CallerUsage, binding: () => SidecarBinding, uri: string) {
    this.#callers = callers
    this.#binding = binding
    this.#uri = uri
    const principal = binding().plan.authorizer.identify(uri)
    this.#isGateway = principal !== undefined && isOwnGateway(principal)
    this.#usage = this.#lookUp()
  }

  countBytes(stream: MeteredStream): void {
    if (!this.#isGateway) this.#callers.follow(stream, this.#usage)
  }

  /** Counts a TCP connection and its bytes. It counts as failed if its record has a failure cause or a denial when it closes. */
  countConnection(stream: MeteredStream, record: RequestRecord): void {
    this.#usage.connections += 1
    this.#usage.open += 1
    this.countBytes(stream)
    stream.once('close', () => {
      this.#usage.open -= 1
      if (record.hasFailed) this.#usage.failedConnections += 1
    })
  }

  /** Returns the counters of the request's caller, for `endRequest`. */
  beginRequest(xfcc: string | undefined): Usage {
    if (this.#isGateway && xfcc !== this.#xfcc) {
      this.#xfcc = xfcc
      this.#usage = this.#lookUp()
    }
    this.#usage.open += 1
    return this.#usage
  }

  endRequest(usage: Usage, outcome: Outcome): void {
    usage.open -= 1
    if (this.#isGateway) {
      usage.receivedBytes += outcome.requestBytes
      usage.sentBytes += outcome.responseBytes
    }
    recordRequest(usage, outcome)
  }

  #lookUp(): Usage {
    const { self, authorizer } = this.#binding().plan
    return this.#callers.of(self.service, callerOf(authorizer, this.#uri, this.#xfcc))
  }
}
