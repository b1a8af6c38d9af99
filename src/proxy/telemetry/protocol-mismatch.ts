/** Tells the bytes of another protocol from a faulty HTTP request, and words the log line for both. */
import type { CallFacts } from '../../mesh/records/request-facts.ts'
import { bad, refusalOf } from '../http1/refusals.ts'

/** The refusals of a first line that is no request line of HTTP/1.x. */
const noRequestLine = new Set([bad.method, bad.tls, bad.target, bad.requestLine, bad.version].map(code => refusalOf(code).reason))

/** Anyone can send anything to an edge gateway, so only the own app and authenticated callers count. */
export function isMalformedInMesh({ reason, door, peerUri }: CallFacts, upstream: string): boolean {
  return reason === 'malformed-request' && (door === 'outbound' ? upstream !== '' : peerUri !== '')
}

export function isOtherProtocol({ detail }: CallFacts): boolean {
  return noRequestLine.has(detail)
}

export function malformedText(call: CallFacts): string {
  const { destination, detail } = call
  if (!isOtherProtocol(call)) return `refused a malformed request to ${destination}: ${detail}`
  return `refused a connection to ${destination}: the caller does not speak the protocol that is configured for it (${detail}); for a service that is not HTTP, set Protocol = "tcp" in its service-defaults, which wins over proxy-defaults`
}
