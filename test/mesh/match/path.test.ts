// The forms of a path: differences between how a rule and an app could read it.
import t from 'tap'
import { byteString, derivedForms, judgePath, withFinalSlash } from '../../../src/mesh/match/path.ts'
import * as fc from '../../support/fast-check.ts'

t.test('a plain path is one form', t => {
  for (const path of ['/', '/a', '/a/b.c', '/a=b&c', '/~x', '/a/..b', '*']) {
    t.same(judgePath(path), Object.fromEntries(['raw', ...derivedForms].map(form => [form, path])))
  }
  t.end()
})

t.test('a path is normalised: unreserved escapes, dot segments, slashes, case of hex digits', t => {
  const cases: [string, string, string][] = [
    ['/%61dmin', '/admin', '/admin'],
    ['/%7Ex%2d', '/~x-', '/~x-'],
    ['//admin', '/admin', '/admin'],
    ['/a//b///c/', '/a/b/c/', '/a/b/c/'],
    ['/x/../admin', '/admin', '/admin'],
    ['/x/%2e%2E/admin', '/admin', '/admin'],
    ['/./a/.', '/a/', '/a/'],
    ['/a/..', '/', '/'],
    ['/..', '/', '/'],
    ['/../../a', '/a', '/a'],
    ['/a/b/..', '/a/', '/a/'],
    ['/caf%c3%a9', '/caf%C3%A9', '/caf%C3%A9'],
    ['/a%2fb', '/a%2Fb', '/a/b'],
    ['/a%5Cb', '/a%5Cb', '/a\\b'],
    ['/a\\b', '/a\\b', '/a\\b'],
    ['/a%252Fb', '/a%252Fb', '/a%2Fb'],
  ]
  for (const [raw, normalised, decoded] of cases) t.has(judgePath(raw), { raw, normalised, decoded, bare: decoded }, raw)
  t.end()
})

t.test('a malformed path is refused', t => {
  for (const path of [
    '',
    'a',
    'http://x/',
    'host:443',
    '/%',
    '/%4',
    '/%zz',
    '/%00',
    '/a%00b',
    '/a\0b',
    '/a#b',
    '/x/..%2fadmin',
    '/x%2f..%2Fadmin',
  ]) {
    t.equal(judgePath(path), undefined, JSON.stringify(path))
  }
  for (const path of [
    '/x/..\\admin',
    '/x\\..\\admin',
    '/x%5c..%5cadmin',
    '/%2e%2e%2fadmin',
    '/a%2F.%2Fb',
    '/x/..;/admin',
    '/x/..;a=b/admin',
    '/x/..%3b/admin',
    '/x/.;/y',
  ]) {
    t.equal(judgePath(path), undefined, path)
  }
  t.end()
})

t.test('a path is refused if servers disagree about the segment that its .. removes', t => {
  for (const path of [
    '/inbox/..%2Fprivate%2Fx/../b.txt',
    '/inbox/%2e%2e%2fprivate%2fx/%2e%2e/b.txt',
    '/inbox/a%2Fb/c/../../x',
    '/inbox/a\\b/../x',
    '/a//../b',
    '/a//b/../../c',
    '/x/;/../admin',
    '/inbox/%252e%252e/private',
    '/inbox/..\xa0',
  ]) {
    t.equal(judgePath(path), undefined, path)
  }
  t.end()
})

t.test('a path is also read as routers, Windows and URL parsers do', t => {
  t.has(judgePath('/%61dmin/../x'), { unescaped: '/admin/../x' })
  t.has(judgePath('/;a%2Fadmin%5Cx'), { loose: '/admin/x' })
  t.has(judgePath('//host/admin'), { url: '/admin' })
  t.has(judgePath('/\\host/admin'), { url: '/admin' })
  t.end()
})

t.test('a regex for a final slash loses its anchors, but no literal dollar sign', t => {
  t.equal(withFinalSlash('^/a$|^/b$'), '(?:^/a|^/b)/')
  t.equal(withFinalSlash(String.raw`/\$a[$]\Q$\E$`), String.raw`(?:/\$a[$]\Q$\E)/`)
  t.end()
})

t.test('normalising again changes nothing, and leaves no dot segment, double slash or needless escape', async t => {
  const piece = fc.constantFrom('a', '.', '..', '/', '//', '%2e', '%2E', '%2f', '%61', '%41', '%25', '%c3', '\\', ';', '~')
  await t.resolves(
    fc.assert(
      fc.property(fc.array(piece, { maxLength: 12 }), pieces => {
        const judged = judgePath(`/${pieces.join('')}`)
        if (judged === undefined) return true
        const again = judgePath(judged.normalised)
        return (
          again?.normalised === judged.normalised &&
          again.decoded === judged.decoded &&
          !/\/\/|\/\.\.?(?:\/|$)|%61|%2e/i.test(judged.normalised) &&
          !/\/\/|\/\.\.?(?:\/|$)|\\/.test(judged.loose)
        )
      }),
      { numRuns: process.env.ISTHMUS_DEEP === '1' ? 100_000 : 3000 },
    ),
  )
})

t.test('parsing any text as a path does not throw, and no normalized form is longer than the input', async t => {
  await t.resolves(
    fc.assert(
      fc.property(fc.string({ unit: 'binary', maxLength: 64 }), text => {
        const judged = judgePath(text)
        return judged === undefined || (judged.normalised.length <= text.length && judged.decoded.length <= judged.normalised.length)
      }),
    ),
  )
})

t.test('text of a configuration is compared as the bytes that a client sends', t => {
  t.equal(byteString('/caf\u00e9'), '/caf\xc3\xa9')
  t.equal(byteString('/plain'), '/plain')
  t.end()
})

t.test('a path is also read without the parameters of its segments, as servlet containers do', t => {
  const cases = { '/;/admin': '/admin', '/api;x=1/orders;y': '/api/orders', '/;%2f/%61': '/a', '/a%3Bb': '/a;b' }
  for (const [path, bare] of Object.entries(cases)) t.match(judgePath(path), { raw: path, bare })
  t.end()
})
