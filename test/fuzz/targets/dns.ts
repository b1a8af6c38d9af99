/** DNS: a query keeps its question when it is forwarded, and dns-packet reads the same name from the reply. */
import assert from 'node:assert/strict'
import { readdirSync, readFileSync } from 'node:fs'
import packet from 'dns-packet'
import { isEmptyNonTerminal, matchZone, parseForm, reverseAddress, zonesOf } from '../../../src/agent/mesh/dns/question.ts'
import { isPlain, readQuery } from '../../../src/wire/dns/query.ts'
import { writeQuery, writeRefusal, writeReply, type Reply } from '../../../src/wire/dns/writer.ts'

export const covers = ['wire/dns/query.ts', 'agent/mesh/dns/question.ts']

/** An OPT record with a client subnet. */
const opt = Buffer.from('00002904d000000000000b0008000700011800c00002', 'hex')

export const seeds = () =>
  readdirSync('test/golden/dns')
    .flatMap(file => [...readFileSync(`test/golden/dns/${file}`, 'utf8').matchAll(/"query": "([^"]+)"/g)])
    .map(([, name]) => packet.encode({ questions: [{ name: name!, type: 'SRV' }] }))
    .flatMap(query => [query, Buffer.concat([query, opt]).fill(1, 11, 12)])

const zones = zonesOf('consul', 'mesh.example')
const flags = { authoritative: true, truncated: false, recursionAvailable: false, opt: true }
const empty: Reply = { ...flags, rcode: 0, answer: [], authority: [], additional: [] }

export function fuzz(input: Buffer): boolean {
  const result = readQuery(input)
  if (result.kind === 'refused') assert.ok(writeRefusal(result).length <= input.length)
  if (result.kind !== 'query') return false
  const { query } = result
  const forwarded = readQuery(writeQuery(1, query))
  assert.deepEqual(forwarded.kind === 'query' && forwarded.query.question, query.question)
  const reply = writeReply(query, empty, { compress: true })!
  assert.ok(reply.length <= input.length)
  if (!isPlain(query) || query.labels.length === 0) return true
  // Without the OPT record, whose client subnet is only echoed.
  assert.equal(`${packet.decode(Buffer.from(reply).fill(0, 11, 12)).questions![0]!.name}.`, query.name)
  reverseAddress(query.labels)
  const match = matchZone(query.labels, zones)
  if (match && !isEmptyNonTerminal(match, 'dc1')) parseForm(match, query.type, 'dc1')
  return true
}
