/**
 * Makes a reply fit its transport: over plain UDP by number of answers and bytes, with EDNS or over TCP by bytes. A shortened SRV reply
 * keeps only the addresses of its remaining targets. CNAME records do not count as answers: a chain is useless without the address at its end.
 */
import type { Transport } from '../../../wire/dns/recursors.ts'
import type { Query } from '../../../wire/dns/query.ts'
import { rrTypes, type DnsRecord } from '../../../wire/dns/records.ts'
import { replyBytes, writeReply, type Reply } from '../../../wire/dns/writer.ts'

export type { Transport }

/** RFC 1035, section 4.2.1: accepted by every client. */
const plainUdpBytes = 512
/** Larger datagrams are heavily fragmented, and amplify attacks with a forged source. Longer answers need TCP. */
const maxUdpBytes = 4096
const maxTcpBytes = 65_523
const maxUdpAnswers = 8
/** Size of the smallest answers: an A record with a compressed name, and an SRV record with the shortest target. */
const smallestAnswerBytes = 16
const smallestSrvBytes = 21
const maxInterpolations = 6

export interface FitOptions {
  compress: boolean
  /** Set the TC flag when answers were left out. */
  enableTruncate: boolean
}

export interface Room {
  bytes: number
  /** Maximum number of answers, CNAME records excluded. One more answer is built, so that truncation is detected. */
  answers: number
}

export function roomFor(query: Query, transport: Transport, udpAnswerLimit: number): Room {
  const smallest = query.type === rrTypes.srv ? smallestSrvBytes : smallestAnswerBytes
  if (transport === 'tcp') return { bytes: maxTcpBytes, answers: Math.floor(maxTcpBytes / smallest) }
  const bytes = Math.min(maxUdpBytes, Math.max(plainUdpBytes, query.edns?.udpSize ?? 0))
  return { bytes, answers: bytes === plainUdpBytes ? Math.min(maxUdpAnswers, udpAnswerLimit) : Math.floor(bytes / smallest) }
}

/** The first `count` records, plus all CNAME records before and between them. */
export function withAliases(records: readonly DnsRecord[], count: number): DnsRecord[] {
  let left = count
  return records.filter(record => record.type === 'CNAME' || left-- > 0)
}

/** Encodes the reply with as many answers as fit. */
export function fitReply(query: Query, reply: Reply, room: Room, options: FitOptions): Buffer | undefined {
  const { compress } = options
  if (withAliases(reply.answer, room.answers).length === reply.answer.length) {
    const whole = writeReply(query, reply, { compress })
    if (whole && whole.length <= room.bytes) return whole
  }
  const fitting = cutToRoom(query, reply, room, compress)
  const cut = fitting.answer.length < reply.answer.length
  // If only CNAME records remain, the client would conclude that no address exists. So set TC in that case even without `enableTruncate`.
  const truncated = cut && (options.enableTruncate || fitting.answer.every(record => record.type === 'CNAME'))
  return writeReply(query, { ...fitting, truncated }, { compress })
}

/** Drops unneeded additional records first, then the authority section, then answers. */
function cutToRoom(query: Query, reply: Reply, room: Room, compress: boolean): Reply {
  const addresses = indexAddresses(reply.additional)
  const allowed = withAliases(reply.answer, room.answers)
  const upTo = (count: number): Reply => {
    const answer = allowed.slice(0, count)
    return { ...reply, answer, additional: addressesOf(answer, addresses) }
  }
  const all = allowed.length
  // If the answer limit cut the list, measure without compression, because forwarders may pass the reply on uncompressed.
  const measured = { compress: compress && !(all < reply.answer.length && room.bytes === plainUdpBytes) }
  const bytesOf = (candidate: Reply) => replyBytes(query, candidate, measured)
  const most = upTo(all)
  const mostBytes = bytesOf(most)
  if (mostBytes <= room.bytes) return most
  const bare = (count: number): Reply => ({ ...upTo(count), authority: [] })
  let fits = { count: 0, bytes: bytesOf(bare(0)) }
  let over = { count: all, bytes: most.authority.length === 0 ? mostBytes : bytesOf(bare(all)) }
  if (over.bytes <= room.bytes) return bare(all)
  // Size usually grows linearly with the number of answers, and interpolation finds the limit. Bisection bounds the steps if it does not.
  for (let step = 0; over.count - fits.count > 1; step++) {
    const share = step >= maxInterpolations ? 0.5 : (room.bytes - fits.bytes) / (over.bytes - fits.bytes)
    const guess = fits.count + Math.floor(share * (over.count - fits.count))
    const count = Math.min(Math.max(guess, fits.count + 1), over.count - 1)
    const bytes = bytesOf(bare(count))
    if (bytes <= room.bytes) fits = { count, bytes }
    else over = { count, bytes }
  }
  return bare(fits.count)
}

/** The first address or alias that the additional section gives for each name. */
function indexAddresses(additional: DnsRecord[]): Map<string, DnsRecord> {
  const index = new Map<string, DnsRecord>()
  for (const record of additional) {
    const name = record.name.toLowerCase()
    if ((record.type === 'A' || record.type === 'AAAA' || record.type === 'CNAME') && !index.has(name)) index.set(name, record)
  }
  return index
}

function addressesOf(answers: DnsRecord[], index: Map<string, DnsRecord>): DnsRecord[] {
  const out: DnsRecord[] = []
  const seen = new Set<string>()
  for (const answer of answers) {
    let target = answer.type === 'SRV' ? answer.target.toLowerCase() : undefined
    while (target !== undefined && !seen.has(target)) {
      seen.add(target)
      const record = index.get(target)
      if (record) out.push(record)
      target = record?.type === 'CNAME' ? record.target.toLowerCase() : undefined
    }
  }
  return out
}
