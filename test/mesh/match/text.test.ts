/** Rules in text match requests in bytes, whatever their encoding. */
import t from 'tap'
import { judgePath, byteString } from '../../../src/mesh/match/path.ts'
import { compileHeader, never } from '../../../src/mesh/match/header-match.ts'
import { compileQuery } from '../../../src/mesh/match/query-match.ts'
import { pathText, sentLength, textOf } from '../../../src/mesh/match/text.ts'
import { RequestHash } from '../../../src/mesh/balance/request-hash.ts'
import type { HeaderMatch } from '../../../src/mesh/config/entry-members.ts'
import { tokensOf } from '../../../src/mesh/authorization/jwt.ts'
import { Permissions, unmatched } from '../../../src/mesh/authorization/permission.ts'
import { rewritten } from '../../../src/mesh/routing/routing.ts'
import { RouteTable } from '../../../src/mesh/routing/route-table.ts'
import * as fc from '../../support/fast-check.ts'

t.test('valid UTF-8 is decoded, and any other byte is read as Latin-1', async t => {
  await fc.assert(fc.property(fc.string({ unit: 'binary' }), text => textOf(byteString(text)) === Buffer.from(text).toString()))
  const cases: [string, string, string][] = [
    ['\xe9quipe', 'équipe', 'Latin-1'],
    ['\xc3\xa9quipe-\xff', 'équipe-ÿ', 'a broken byte spoils no other'],
    ['caf\xc3', 'cafÃ', 'cut off'],
    ['\xc1\xa1', 'Á¡', 'an overlong form'],
    ['\xe0\x83\xa9', 'à\x83©', 'a longer one'],
    ['\xed\xa0\x80', 'í\xa0\x80', 'half a pair of surrogates'],
    ['\xf4\x90\x80\x80', 'ô\x90\x80\x80', 'above the last character'],
    ['\xf8\x88', 'ø\x88', 'no lead byte'],
  ]
  for (const [bytes, text, name] of cases) t.equal(textOf(bytes), text, name)
})

const matches = (match: Omit<HeaderMatch, 'name'>, value: string): boolean => {
  const test = compileHeader({ name: 'x-team', ...match })
  if (test === never) throw new Error('cannot be compiled')
  return test(['x-team', value])
}

t.test('a header is matched as text, by every kind of match', t => {
  const named: Omit<HeaderMatch, 'name'>[] = [
    { exact: 'équipe-α' },
    { prefix: 'équipe' },
    { suffix: '-α' },
    { regex: 'équipe-.*' },
    { regex: '(?i)ÉQUIPE-.' },
    { regex: '.quipe-[α-ω]' },
  ]
  for (const match of named) {
    t.equal(matches(match, byteString('équipe-α')), true, JSON.stringify(match))
    t.equal(matches(match, byteString('autre')), false, JSON.stringify(match))
  }
  t.equal(matches({ regex: 'équipe-.*' }, '\xe9quipe-x'), true, 'in Latin-1')
  t.equal(matches({ exact: 'équipe' }, '\xe9quipe'), true, 'in Latin-1')
  t.equal(matches({ regex: 'équipe-.*' }, '\xc3\xa9quipe-\xff'), true, 'with a byte that is not a string')
  t.equal(matches({ exact: 'Ã©' }, byteString('é')), false, 'bytes are not characters')
  t.end()
})

t.test('no spelling of a path gets around a deny, and an allow knows the escapes that clients send', t => {
  const sent = ['/%C3%A9quipe/x', '/%c3%a9quipe/x', byteString('/équipe/x'), '/%E9quipe/x', '/\xe9quipe/x', '/a/../%C3%A9quipe/x']
  for (const http of [{ pathPrefix: '/équipe' }, { pathExact: '/équipe/x' }, { pathRegex: '/équipe/.*' }, { pathRegex: '/.quipe/x' }]) {
    const judge = (action: string, path: string, open: boolean) =>
      new Permissions([{ action, http }], open).judge({ method: 'GET', path, headers: [] }, judgePath(path)!)
    for (const path of sent) t.equal(judge('deny', path, true), 0, `deny ${JSON.stringify(http)} ${path}`)
    for (const path of sent.slice(0, 3)) t.equal(judge('allow', path, false), 0, `allow ${JSON.stringify(http)} ${path}`)
    t.equal(judge('allow', '/autre/x', false), unmatched)
  }
  const escaped = new Permissions([{ action: 'allow', http: { pathRegex: '/caf%C3%A9/.*' } }], false)
  t.equal(escaped.judge({ method: 'GET', path: '/caf%C3%A9/x', headers: [] }, judgePath('/caf%C3%A9/x')!), 0, 'a pattern with escapes')
  t.equal(pathText('/a%2Fb%25'), '/a%2Fb%25', 'escapes of ASCII stay')
  t.end()
})

t.test('routes and their rewrites go by the same text', t => {
  const table = new RouteTable([{ pathExact: '/café' }, { pathPrefix: '/café/' }, { pathRegex: '/thé.*' }], [])
  const route = (path: string) => table.match({ method: 'GET', path, target: path, headers: [] })
  t.same(['/caf%C3%A9', byteString('/café'), '/caf%c3%a9/x', '/th%C3%A9', '/cafe'].map(route), [0, 0, 1, 2, -1])
  for (const path of ['/caf%c3%a9/d%C3%A9j%2F', byteString('/café/') + 'd%C3%A9j%2F']) {
    t.equal(rewritten({ length: '/café/'.length, to: '/new/' }, `${path}?q`, path), '/new/d%C3%A9j%2F?q')
  }
  t.equal(sentLength('/a/b', 2), 2)
  t.equal(sentLength('/%C3%A9', 9), 7)
  t.end()
})

t.test('so do query parameters, hash policies and the places of tokens', t => {
  const target = '/?%C3%A9quipe=th%C3%A9+vert'
  for (const match of [{ exact: 'thé vert' }, { regex: 'thé.*' }]) {
    const test = compileQuery({ name: 'équipe', ...match })
    t.equal(test !== never && test(target), true, JSON.stringify(match))
  }
  const hash = new RequestHash([{ field: 'query_parameter', name: 'équipe', terminal: false } as never])
  const into = { hash: undefined, setCookie: '' }
  hash.of({ target, get: () => undefined }, '', into)
  t.not(into.hash, undefined)
  t.same(tokensOf({ locations: [{ queryParam: { name: 'clé' } }] }, { headers: [], target: '/?cl%C3%A9=abc' }), ['abc'])
  const inHeader = { header: { name: 'x-clé', valuePrefix: 'clé ' } }
  t.same(tokensOf({ locations: [inHeader] }, { headers: ['x-clé', byteString('clé abc')] }), ['abc'])
  t.end()
})
