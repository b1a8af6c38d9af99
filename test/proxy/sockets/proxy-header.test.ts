// The parser of PROXY protocol headers: examples, every prefix of them, and seeded mutations.
import assert from 'node:assert/strict'
import { isIP } from 'node:net'
import t from 'tap'
import { maxHeaderBytes, parseProxyHeader } from '../../../src/proxy/sockets/proxy-header.ts'
import { binaryHeader, ipv4Block, paddedHealthCheck } from '../../support/proxy-headers.ts'
import { seeded } from '../../support/seeded.ts'

const line = (text: string) => Buffer.from(`PROXY ${text}\r\n`)
const v4 = { address: '192.0.2.7', port: 4000, family: 'IPv4' }
const v6 = { address: '2001:db8::7', port: 4000, family: 'IPv6' }
const valid = [
  [line('TCP4 192.0.2.7 192.0.2.1 4000 443'), v4],
  [line('TCP6 2001:DB8:0::7 ::1 4000 443'), v6],
  [line('TCP6 2001:db8::7 192.0.2.1 4000 443'), v6],
  [line('UNKNOWN'), undefined],
  [line('UNKNOWN ::1 ::1 1 2'), undefined],
  [binaryHeader('2111', ipv4Block), v4],
  [binaryHeader('2111', `${ipv4Block}ea0003016162`), v4],
  [binaryHeader('2121', `20010db8${'7'.padStart(24, '0')}${'00'.repeat(16)}0fa001bb`), v6],
  [binaryHeader('2131', '00'.repeat(216)), undefined],
  [binaryHeader('2100', ''), undefined],
  [binaryHeader('2000', ''), undefined],
  [paddedHealthCheck, undefined],
] as const

t.test('a header is complete with its last byte', async t => {
  for (const [bytes, client] of valid) {
    for (let i = 0; i < bytes.length; i++) assert.equal(parseProxyHeader(bytes.subarray(0, i)), 'more')
    t.strictSame(parseProxyHeader(Buffer.concat([bytes, line('UNKNOWN')])), { length: bytes.length, client })
  }
})

t.test('anything else is refused', async t => {
  const lines = ['TCP4 ::1 ::1 1 2', 'TCP6 ::1 ::1 65536 2', 'TCP6 ::1 ::1 01 2', 'TCP6 ::1%lo ::1 1 2', 'TCP6 ::1 ::1 1', 'UNKNOWN\n']
  const binary = ['1111', '2211', '2141', '2113', '2121'].map(kind => binaryHeader(kind, ipv4Block))
  for (const bytes of [...lines.map(line), ...binary]) t.equal(parseProxyHeader(bytes), 'malformed')
  t.equal(parseProxyHeader(line('UNKNOWN'.padEnd(100))), 'too-long')
  t.equal(parseProxyHeader(binaryHeader('2111', '00'.repeat(maxHeaderBytes)).subarray(0, 16)), 'too-long')
  for (const text of ['\x16', 'PO', 'PRI', 'PROP', '\r\nG']) t.equal(parseProxyHeader(Buffer.from(text)), 'absent')
})

t.test('a mutated header gives a valid address or none, wherever it is split', async t => {
  const random = seeded(1)
  const below = (limit: number) => Math.floor(random() * limit)
  const outcomes = new Set<string>()
  for (let round = 0; round < 30_000; round++) {
    const bytes = Buffer.from(valid[below(valid.length)]![0])
    for (let n = below(3); n >= 0; n--) bytes[below(bytes.length)] = below(2) ? below(256) : bytes[below(bytes.length)]!
    const [whole, part] = [parseProxyHeader(bytes), parseProxyHeader(bytes.subarray(0, below(bytes.length)))]
    if (part !== 'more') assert.deepEqual(part, whole)
    if (typeof whole === 'object') assert.ok(whole.length <= bytes.length && (!whole.client || isIP(whole.client.address)))
    outcomes.add(typeof whole === 'object' ? 'parsed' : whole)
  }
  t.equal(outcomes.size, 5)
})
