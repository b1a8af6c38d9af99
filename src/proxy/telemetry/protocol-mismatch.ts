/** Distinguishes traffic of another protocol from a malformed HTTP request, and builds the log message for each. */
import type { Cause } from './request-record.ts'
import type { CallFacts } from '../../mesh/telemetry/request-facts.ts'
import { bad, refusalOf } from '../http1/refusals.ts'

/** The parser's refusal reasons that mean that the first line is not an HTTP/1.x request line. */
const noRequestLine = new Set([bad.method, bad.tls, bad.target, bad.requestLine, bad.version].map(code => refusalOf(code).reason))

/** True for a malformed request from the local app or an authenticated caller. Others are ignored, because anyone can reach an edge gateway. */
export function isMalformedInMesh({ reason, door, peerUri }: CallFacts, upstream: string): boolean {
  return reason === 'malformed-request' && (door === 'outbound' ? upstream !== '' : peerUri !== '')
}

export function isOtherProtocol({ detail }: CallFacts): boolean {
  return noRequestLine.has(detail)
}

export function mismatchCause({ detail }: CallFacts): Cause {
  return { reason: 'protocol-mismatch', detail, ...(detail === refusalOf(bad.tls).reason && { mark: { kind: 'tls' } }) }
}

export function malformedText(call: CallFacts): string {
  const { destination, detail } = call
  if (!isOtherProtocol(call)) return `refused a malformed request to ${destination}: ${detail}`
  return `refused a connection to ${destination}: the caller does not speak the protocol that is configured for it (${detail}); for a service that is not HTTP, set Protocol = "tcp" in its service-defaults, which wins over proxy-defaults`
}
