/** A reply that is too long is cut to the most answers that fit, with a bounded number of encodings. */
import t from 'tap'
import { fitReply, roomFor } from '../../../../src/agent/mesh/dns/trim.ts'
import { readQuery } from '../../../../src/wire/dns/query.ts'
import { rcodes, rrTypes, type DnsRecord } from '../../../../src/wire/dns/records.ts'
import { questionBytes, writeQuery, writeReply, type Reply } from '../../../../src/wire/dns/writer.ts'

const name = 'big.service.consul.'
const read = readQuery(writeQuery(7, { flags: 0, question: questionBytes(name, rrTypes.srv)!, edns: undefined }))
if (read.kind !== 'query') throw new Error('not a query')
const { query } = read

const long = `${'x'.repeat(60)}.`.repeat(3)
const targets: Record<string, (i: number) => string> = {
  'of one size': i => `${i.toString(16).padStart(8, '0')}.addr.dc1.consul.`,
  'long first': i => `${i < 200 ? long : ''}n${i}.consul.`,
  'long last': i => `${i < 900 ? '' : long}n${i}.consul.`,
}

for (const [what, targetOf] of Object.entries(targets)) {
  t.test(`3,000 SRV records over TCP, with targets ${what}`, async t => {
    const indexes = [...Array(3000).keys()]
    const answer = indexes.map((i): DnsRecord => ({ type: 'SRV', name, ttl: 0, priority: 1, weight: 1, port: 80, target: targetOf(i) }))
    const additional = indexes.map((i): DnsRecord => ({ type: 'A', name: targetOf(i), ttl: 0, address: '10.0.0.1' }))
    let encodings = 0
    Object.defineProperty(answer[0], 'port', { get: () => (encodings += 1) })
    const flags = { rcode: rcodes.noError, authoritative: true, truncated: false, recursionAvailable: false, opt: true }
    const first = (count: number): Reply => ({
      ...flags,
      answer: answer.slice(0, count),
      authority: [],
      additional: additional.slice(0, count),
    })
    const room = roomFor(query, 'tcp', 3)
    const sent = fitReply(query, first(3000), room, { compress: true, enableTruncate: true })!
    t.ok(encodings <= (what === 'of one size' ? 10 : 21), `${encodings} encodings`)
    const count = sent.readUInt16BE(6)
    t.same([sent.length <= room.bytes, sent.readUInt16BE(10)], [true, count], 'it fits, and each answer has its address')
    t.ok((writeReply(query, first(count + 1), { compress: true })?.length ?? Infinity) > room.bytes, 'one more would not fit')
  })
}
