/**
 * Recognizes `snapshot save` of releases before `?without-key` by its headers. It tells its user that the archive is sealed, so it has to be.
 * Relays change the headers, so the first one passes on what it saw.
 */
import type { IncomingMessage } from 'node:http'
import type { Origin } from '../../lib/net/origin.ts'

const marker = 'X-Isthmus-Earlier-Command'
const direct = /^connection (?:x-consul-token )?(?:authorization )?Host$/
/** After a relay of an earlier release, which sets no marker. A client that sends the same headers also gets a sealed archive. */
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
