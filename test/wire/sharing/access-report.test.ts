// The access report fits into a response header, whatever it names.
import { validateHeaderValue } from 'node:http'
import t from 'tap'
import { accessHeader, accessHeaders, accessLines, readAccessHeader } from '../../../src/wire/sharing/access-report.ts'

const items = (count: number, Text: string) => Array.from({ length: count }, () => ({ Text, Advice: 'Stop it.' }))
const empty = { IsEnforced: true, Confirmed: 0, Unconfirmed: [], Open: [], Omitted: 0 }

t.test('names with any characters survive the header', async t => {
  const report = { ...empty, Open: items(1, 'größe\r\nSet-Cookie: 😀') }
  const value = accessHeaders(report)[accessHeader]!
  t.doesNotThrow(() => validateHeaderValue(accessHeader, value))
  t.strictSame(readAccessHeader(value), report)
})

t.test('a long report keeps its verdict and both lists, and counts the rest', async t => {
  const value = accessHeaders({ ...empty, IsEnforced: false, Unconfirmed: items(500, 'a'), Open: items(500, 'b') })[accessHeader]!
  const report = readAccessHeader(value)!
  t.ok(value.length < 3500, 'nginx accepts it with its default buffer')
  t.equal(report.IsEnforced, false)
  t.ok(report.Unconfirmed.length > 0 && report.Open.length > 0, 'each list has items')
  t.equal(report.Unconfirmed.length + report.Open.length + report.Omitted, 1000)
  t.match(accessLines(report).at(-1), `And ${report.Omitted} more`)
})

t.test('there is no header without content, and a foreign one is ignored', async t => {
  t.strictSame(accessHeaders(empty), {})
  t.equal(readAccessHeader('{"IsEnforced":1}'), undefined)
})
