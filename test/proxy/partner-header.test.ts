// Both codecs drop x-isthmus-partner from requests, so that no hop forwards a caller's own value.
import t from 'tap'
import { compileHeaderEdit } from '../../src/mesh/match/header-edit.ts'
import { RequestHead } from '../../src/proxy/http1/head.ts'
import { defaultHttp1Limits } from '../../src/proxy/http1/limits.ts'
import { Trailers } from '../../src/proxy/http1/trailers.ts'
import { RequestFields, trailersOf } from '../../src/proxy/http2/fields.ts'
import { defaultHttp2Limits } from '../../src/proxy/http2/limits.ts'

const spellings = ['x-isthmus-partner', 'X-ISTHMUS-Partner', 'x_isthmus_partner', 'x.isthmus~partner']
const lines = `${spellings.map(name => `${name}: forged\r\n`).join('')}x-isthmus-partners: kept\r\n\r\n`
const kept = ['x-isthmus-partners', 'kept']

t.test('HTTP/1.1', async t => {
  const [head, trailers] = [new RequestHead(defaultHttp1Limits), new Trailers(defaultHttp1Limits)]
  const request = Buffer.from(`GET / HTTP/1.1\r\nHost: a\r\n${lines}`)
  head.begin()
  head.parse(request, 0, request.length)
  t.strictSame(head.headers, ['host', 'a', ...kept], 'in the head')
  trailers.begin()
  trailers.take(Buffer.from(lines), 0, lines.length)
  t.equal(trailers.forwarded(), 'x-isthmus-partners: kept\r\n\r\n', 'in the trailers')
})

t.test('HTTP/2', async t => {
  const fields = [...spellings.flatMap(name => [name.toLowerCase(), 'forged']), ...kept]
  const pseudo = [':method', 'GET', ':scheme', 'http', ':authority', 'a', ':path', '/']
  const request = new RequestFields()
  request.read({ fields: [...pseudo, ...fields], sensitive: undefined, tooLarge: 0 }, true, defaultHttp2Limits)
  t.strictSame(request.headers, kept, 'in the head')
  t.strictSame(trailersOf({ fields, sensitive: undefined, tooLarge: 0 }), kept, 'in the trailers')
})

t.test('a route cannot set it', async t => {
  t.equal(compileHeaderEdit({ set: { X_Isthmus_Partner: 'acme' } }, []), undefined)
})
