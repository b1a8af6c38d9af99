// Formats of access logs: operators, secrets, and that no value can break its line.
import t from 'tap'
import { MeshError } from '../../../src/lib/errors.ts'
import { byteString } from '../../../src/mesh/match/path.ts'
import { formatNotes, parseFormat, type FormatSettings } from '../../../src/mesh/telemetry/log-format.ts'
import { LogLines } from '../../../src/mesh/telemetry/log-lines.ts'
import type { CallFacts, RequestFacts } from '../../../src/mesh/telemetry/request-facts.ts'
import { Secrets, withoutQueryValues } from '../../../src/mesh/telemetry/secrets.ts'
import * as fc from '../../support/fast-check.ts'

const runs = { numRuns: process.env['ISTHMUS_DEEP'] ? 100_000 : 500 }
const call = {
  method: 'GET',
  protocol: 'HTTP/2',
  status: 200,
  grpcStatus: 4,
  reason: 'timeout',
  intention: '',
  localAddress: '[::1]:80',
} as CallFacts
const provider = {
  issuer: '',
  audiences: [],
  clockSkewSeconds: 0,
  jwks: '',
  locations: [{ header: { name: 'X-Proof' } }],
  forwarding: { header: 'x-claims', pad: false },
}
const linesOf = (settings: FormatSettings) => {
  const lines = new LogLines(parseFormat(settings), { secrets: new Secrets([provider]), hostname: 'h' })
  return {
    line(facts: CallFacts, ...requests: RequestFacts[]) {
      let text = ''
      for (const each of requests) lines.add(facts, each)
      lines.take({ write: line => (text += Buffer.from(line).toString()) })
      return text
    },
  }
}
const requestWith = (headers: Record<string, string>): RequestFacts => {
  const get = (name: string) => new Map(Object.entries(headers)).get(name)
  const sizes = { startMs: Date.UTC(2024, 1, 29, 1, 2, 3, 45), durationMs: 7.9, responseMs: 5, requestBytes: 0, responseBytes: 9 }
  return {
    ...sizes,
    remoteAddress: '',
    authority: 'api',
    path: '/a?b=*',
    forwardedPath: '/v2/a',
    traceId: '',
    requestHeader: get,
    responseHeader: get,
    queryParameter: get,
  }
}

t.test('operators have the values that Envoy gives them, without secrets', async t => {
  const secrets = ['authorization', 'cookie', 'x-api-key', 'x-consul-token', 'x-proof', 'x-claims']
  const request = requestWith({
    a: 'abcdef',
    referer: 'https://u:p@h/x?code=1#t',
    'x-envoy-original-path': '/forged',
    ...Object.fromEntries(secrets.map(name => [name, 'hunter2'])),
  })
  const rows = {
    '[%START_TIME%] 100%%\n': '[2024-02-29T01:02:03.045Z] 100%',
    '%START_TIME(%d/%b/%Y:%H:%M:%S %z)% %START_TIME(%s.%6f)% %START_TIME(%E3S)%': '29/Feb/2024:01:02:03 +0000 1709168523.045000 03.045',
    '%REQ(B?A):3% %REQ(B)% %QUERY_PARAM(a)% %ENVIRONMENT(HOME)%': 'abc - abcdef -',
    '%REQ(X-ENVOY-ORIGINAL-PATH?:PATH)% %REQ(:PATH)% %REQ(REFERER)%': '/a?b=* /v2/a https://h/x?code=*',
    '%RESPONSE_FLAGS% %GRPC_STATUS% %GRPC_STATUS(SNAKE_STRING)% %DURATION%': 'UT DeadlineExceeded DEADLINE_EXCEEDED 7',
    '%DOWNSTREAM_LOCAL_ADDRESS_WITHOUT_PORT% %DOWNSTREAM_LOCAL_PORT%': '::1 80',
    ...Object.fromEntries(secrets.map(name => [`%REQ(B?${name}):8% %RESP(${name})% %QUERY_PARAM(${name})%`, '[secret] [secret] [secret]'])),
  }
  for (const [textFormat, line] of Object.entries(rows)) t.equal(linesOf({ textFormat }).line(call, request), `${line}\n`)
  const jsonFormat = '{"n":"%DURATION%","none":"%REQ(B)%","in":{"list":["%DURATION%ms %REQ(B)%",true]}}'
  t.strictSame(JSON.parse(linesOf({ jsonFormat }).line(call, request)), { n: 7, none: null, in: { list: ['7ms -', true] } })
  t.equal(withoutQueryValues('/a?user=ada&c2VjcmV0&c2VjcmU=&x=a=b'), '/a?user=*&*&*&x=*')
})

t.test('a format that cannot be served is named with what to do', async t => {
  t.same(formatNotes({}), [])
  t.match(formatNotes({ textFormat: '%FILTER_STATE(a)%' }), [/without a value here: %FILTER_STATE%/])
  t.match(formatNotes({ textFormat: 'at 5% off' }), [/default format: the % at character 5 does not start an operator/])
  t.match(formatNotes({ textFormat: '%DURATION%'.repeat(129) }), [/more than 128 operators/])
  t.match(formatNotes({ jsonFormat: '[]' }), [/write a JSON object/])
  t.match(formatNotes({ jsonFormat: `{"a":${'['.repeat(5000)}${']'.repeat(5000)}}` }), [/deeper than 8/])
})

t.test('any header or name is read back from one line without control characters', async t => {
  const unit = fc.oneof(
    fc.constantFrom('"', '\\', '\n', '\u001b', '\u009b', '\u202e', '\u2028', '<', '%'),
    fc.string({ unit: 'binary', maxLength: 1 }),
  )
  const formats = [
    linesOf({ jsonFormat: '{"a":"%REQ(A)%","b":"%ISTHMUS_CALLER%"}' }),
    linesOf({ textFormat: '{"a":"%REQ(A)%","b":"%ISTHMUS_CALLER%"}' }),
  ]
  const holds = (text: string) =>
    formats.every(lines => {
      const line = lines.line({ ...call, caller: `x${text}` }, requestWith({ a: byteString(`x${text}`) }))
      return /^[^\p{Cc}\p{Cf}\u2028]+\n$/u.test(line) && Object.values(JSON.parse(line) as object).every(value => value === `x${text}`)
    })
  await t.resolves(fc.assert(fc.property(fc.string({ unit }), holds), runs))
})

t.test('any format is refused, or gives valid JSON', async t => {
  const unit = fc.constantFrom(
    '%',
    '%%',
    '%REQ(',
    '%START_TIME(',
    '%DURATION%',
    '%X(',
    ')%',
    '):2%',
    '?',
    'A',
    '%E',
    '%3f',
    '"',
    '\\',
    '\n',
    '\u{1f600}',
  )
  const holds = (text: string, bytes: Uint8Array) => {
    try {
      const lines = linesOf({ jsonFormat: JSON.stringify({ [text]: text, a: '%REQ(A):3%' }) })
      return Object.hasOwn(JSON.parse(lines.line(call, requestWith({ a: Buffer.from(bytes).toString('latin1') }))) as object, text)
    } catch (error) {
      return error instanceof MeshError
    }
  }
  await t.resolves(fc.assert(fc.property(fc.string({ unit, maxLength: 6 }), fc.uint8Array(), holds), runs))
})

t.test('a line has nothing of the lines before it', async t => {
  const format = { jsonFormat: '{"é":"%REQ(A)%","b":"%REQ(B)%%REQ(A):9%","c":"%REQ(C)%"}' }
  const value = fc
    .tuple(fc.constantFrom('', 'x', 'y"', '\xc3\xa9'), fc.constantFrom(1, 2, 500, 3000))
    .map(([text, count]) => text.repeat(count))
  const holds = (requests: RequestFacts[]) => {
    const reused = linesOf(format)
    return reused.line(call, ...requests) === requests.map(request => linesOf(format).line(call, request)).join('')
  }
  const requests = fc.array(fc.record({ a: value, b: value, c: value }).map(requestWith))
  await t.resolves(fc.assert(fc.property(requests, holds), { numRuns: runs.numRuns / 20 }))
})
