/**
 * Recognizes, by its request headers, the `snapshot save` command of releases that predate `?without-key`. That command tells its user that
 * the archive is sealed (its secrets stay encrypted), so the server must seal it. Relaying changes the headers, so the first agent that
 * relays the request adds the result of this check as a marker header.
 */
import type { IncomingMessage } from 'node:http'
import type { Origin } from '../../../lib/net/origin.ts'

const marker = 'X-Isthmus-Earlier-Command'
const direct = /^connection (?:x-consul-token )?(?:authorization )?Host$/
/**
 * Matches the command's headers after an agent of an earlier release has relayed them without the marker header. Any other client that
 * sends the same headers also gets a sealed archive.
 */
const relayed = /^(?:x-consul-token )?(?:authorization )?Host(?: X-(?:Consul|Isthmus)-[\w-]+)* Connection$/

export function isEarlierCommand(rawHeaders: readonly string[], { kind }: Origin): boolean {
  const names = rawHeaders.filter((_, i) => i % 2 === 0)
  if (names.includes(marker)) return rawHeaders[2 * names.indexOf(marker) + 1] === 'true'
  return (kind === 'node' || kind === 'server' ? relayed : direct).test(names.join(' '))
}

/** Call this before a request is relayed. */
export function markEarlierCommand({ url, rawHeaders }: IncomingMessage, origin: Origin): void {
  if (url?.startsWith('/v1/snapshot') && !rawHeaders.includes(marker)) rawHeaders.push(marker, String(isEarlierCommand(rawHeaders, origin)))
}
