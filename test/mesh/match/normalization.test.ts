// Normalized paths, compared with the URL parser of Node.
import t from 'tap'
import { normalize } from '../../../src/mesh/match/normalization.ts'
import { seeded } from '../../support/seeded.ts'

t.test('a path is resolved like a URL, and no redirect leaves the host', async t => {
  const random = seeded(7)
  const pieces = ['/', '/', '\\', '/.', '/..', '/%2e', '/.%2E', '/a', '/%41', '/%2f', '/%5C', '/%252e']
  const paths = Array.from(
    { length: 2000 },
    () => `/${Array.from({ length: 6 }, () => pieces[Math.floor(random() * pieces.length)]).join('')}`,
  )
  const wrong = paths.filter(path => {
    const redirect = normalize({ pathWithEscapedSlashesAction: 'UNESCAPE_AND_REDIRECT' }, { path, headers: [] })
    if (redirect.refusal && new URL(redirect.path, 'http://own').host !== 'own') return true
    return normalize({}, { path, headers: [] }).path !== new URL(`http://own${path}`).pathname.replaceAll('%41', 'A')
  })
  t.same(wrong.slice(0, 3), [])
  t.equal(normalize({}, { path: '/%%32%66', headers: [] }).path, '/%%32%66')
})
