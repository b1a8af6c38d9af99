/** TXT records of a node's metadata (RFC 1464). Keys and values keep all their characters. */
import type { DnsRecord } from '../../../wire/dns/records.ts'
import type { NamedNode } from '../../../wire/dns/remote-names.ts'

/** One TXT record for each key, as `key=value`. A key that begins with `rfc1035-` gives only its value. */
export function metaRecords(name: string, node: NamedNode, ttl: number): DnsRecord[] {
  return Object.entries(node.meta ?? {}).map(([key, value]) => ({
    type: 'TXT',
    name,
    ttl,
    text: key.toLowerCase().startsWith('rfc1035-') ? value : `${attributeName(key)}=${value.replaceAll('`', '``')}`,
  }))
}

/** RFC 1464, section 2: a backquote escapes characters that would end or trim the attribute's name. */
function attributeName(key: string): string {
  return key
    .replaceAll('`', '``')
    .replaceAll('=', '`=')
    .replace(/^ +/, spaces => '` '.repeat(spaces.length))
    .replace(/ +$/, spaces => '` '.repeat(spaces.length))
}
