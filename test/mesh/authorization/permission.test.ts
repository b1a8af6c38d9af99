// L7 permissions behave as in Consul's sidecars, and are stricter for paths that can be read in two ways.
import t from 'tap'
import type { Permission } from '../../../src/mesh/config/intention-entry.ts'
import { judgePath } from '../../../src/mesh/match/path.ts'
import { matchLimits } from '../../../src/mesh/match/header-match.ts'
import { Permissions, unmatched, unproven } from '../../../src/mesh/authorization/permission.ts'
import { ownNow } from '../../support/own-time.ts'

type Http = NonNullable<Permission['http']>
type Header = NonNullable<Http['header']>[number]

/** The index of the permission that decides for a request. */
function judge(
  permissions: Permission[],
  path: string,
  more: { method?: string; headers?: string[]; defaultAllow?: boolean } = {},
): number {
  const { method = 'GET', headers = [], defaultAllow = false } = more
  return new Permissions(permissions, defaultAllow).judge({ method, path, headers }, judgePath(path)!)
}
const allow = (http: Http): Permission => ({ action: 'allow', http })
const deny = (http: Http): Permission => ({ action: 'deny', http })

t.test('a path is matched exactly, by prefix or by a regex that matches all of it', t => {
  const cases: [Http, string, boolean][] = [
    [{ pathExact: '/exact' }, '/exact', true],
    [{ pathExact: '/exact' }, '/exact/', false],
    [{ pathExact: '/exact' }, '/Exact', false],
    [{ pathExact: '/exact' }, '/exact;v=1', false],
    [{ pathExact: '/caf\u00e9' }, '/caf\xc3\xa9', true],
    [{ pathPrefix: '/pre' }, '/prefix/x', true],
    [{ pathPrefix: '/pre' }, '/x/pre', false],
    [{ pathRegex: '/r/[0-9]+' }, '/r/12', true],
    [{ pathRegex: '/r/[0-9]+' }, '/r/12/x', false],
    [{ pathRegex: '/r/[0-9]+' }, '/x/r/12', false],
    [{ pathRegex: '/a|/b' }, '/bc', false],
    [{}, '/anything', true],
  ]
  for (const [http, path, expected] of cases) {
    t.equal(judge([allow(http)], path), expected ? 0 : unmatched, `${JSON.stringify(http)} ${path}`)
  }
  t.end()
})

t.test('the first permission that matches decides', t => {
  const list = [deny({ pathPrefix: '/admin' }), allow({ pathPrefix: '/' }), deny({ pathPrefix: '/' })]
  t.equal(judge(list, '/admin/x'), 0)
  t.equal(judge(list, '/x'), 1)
  t.equal(judge([deny({ pathExact: '/a' })], '/b'), unmatched)
  t.end()
})

t.test('a denial holds in any case, and for an exact path with a slash at its end', t => {
  const list = [
    allow({ pathPrefix: '/admin/open' }),
    deny({ pathPrefix: '/admin' }),
    deny({ pathExact: '/allUsers' }),
    deny({ pathRegex: '/r' }),
    allow({}),
  ]
  const cases: [string, number][] = [
    ['/admin/open', 0],
    ['/Admin/open', 1],
    ['/ADMIN', 1],
    ['/%41dmin', 1],
    ['/allusers', 2],
    ['/AllUsers/', 2],
    ['/allUsers/1', 4],
    ['/R', 4],
  ]
  for (const [path, expected] of cases) t.equal(judge(list, path), expected, path)
  const guarded = { ...allow({ pathPrefix: '/admin' }), jwt: { providers: [{ name: 'p' }] } }
  t.equal(judge([guarded, allow({})], '/Admin'), unproven, 'so does the need of a token')
  t.end()
})

t.test('all parts of a permission must match', t => {
  const list = [
    allow({
      pathPrefix: '/p',
      methods: ['get', 'PUT'],
      header: [
        { name: 'X-A', exact: '1' },
        { name: 'x-b', present: true },
      ],
    }),
  ]
  const headers = ['x-a', '1', 'x-b', '']
  t.equal(judge(list, '/p', { headers }), 0)
  t.equal(judge(list, '/p', { headers, method: 'PUT' }), 0)
  t.equal(judge(list, '/p', { headers, method: 'POST' }), unmatched)
  t.equal(judge(list, '/p', { headers, method: 'get' }), unmatched)
  t.equal(judge(list, '/q', { headers }), unmatched)
  t.equal(judge(list, '/p', { headers: ['x-a', '1'] }), unmatched)
  t.equal(judge(list, '/p', { headers: ['x-b', '1'] }), unmatched)
  t.end()
})

t.test('headers are matched by value, absence and inversion', t => {
  const present = { name: 'X-H', present: true }
  const exact = { name: 'x-h', exact: 'one' }
  const cases: [string, Header, string[], boolean][] = [
    ['present', present, ['x-h', ''], true],
    ['present, missing', present, ['x-i', 'one'], false],
    ['present inverted', { ...present, invert: true }, ['x-h', ''], false],
    ['present inverted, missing', { ...present, invert: true }, [], true],
    ['exact', exact, ['x-h', 'one'], true],
    ['exact, other value', exact, ['x-h', 'ONE'], false],
    ['exact, outer blanks', exact, ['x-h', ' \tone \t'], true],
    ['exact, other white space is the value', exact, ['x-h', '\u00a0one'], false],
    ['exact, missing', exact, [], false],
    ['exact inverted', { ...exact, invert: true }, ['x-h', 'one'], false],
    ['exact inverted, other value', { ...exact, invert: true }, ['x-h', 'two'], true],
    ['exact inverted, missing', { ...exact, invert: true }, [], false],
    ['exact, one of two lines', exact, ['x-h', 'two', 'x-h', 'one'], true],
    ['exact inverted, one of two lines', { ...exact, invert: true }, ['x-h', 'two', 'x-h', 'one'], false],
    ['exact, one line with a list', exact, ['x-h', 'one, two'], false],
    ['prefix', { name: 'x-h', prefix: 'on' }, ['x-h', 'one'], true],
    ['prefix, elsewhere', { name: 'x-h', prefix: 'ne' }, ['x-h', 'one'], false],
    ['suffix', { name: 'x-h', suffix: 'ne' }, ['x-h', 'one'], true],
    ['suffix, elsewhere', { name: 'x-h', suffix: 'on' }, ['x-h', 'one'], false],
    ['regex, whole value', { name: 'x-h', regex: 'o.e' }, ['x-h', 'one'], true],
    ['regex, part of the value', { name: 'x-h', regex: 'o.' }, ['x-h', 'one'], false],
    ['a value is no name', exact, ['x-i', 'x-h', 'one', ''], false],
  ]
  for (const [name, header, headers, expected] of cases) {
    t.equal(judge([allow({ header: [header] })], '/', { headers }), expected ? 0 : unmatched, name)
  }
  t.end()
})

t.test('a denial is not slipped past by writing its path in another way', t => {
  const list = [deny({ pathPrefix: '/admin' }), allow({ pathPrefix: '/' })]
  for (const path of [
    '/admin',
    '//admin',
    '/%61dmin',
    '/x/../admin',
    '/./admin',
    '/x/%2e%2e/admin',
    '/%2Fadmin',
    '/\\admin',
    '/%5cadmin',
    '/;/admin',
  ]) {
    t.equal(judge(list, path), 0, path)
  }
  t.equal(judge([deny({ pathExact: '/caf%C3%A9' }), allow({})], '/caf%c3%a9'), 0, 'the other case of hex digits')
  t.end()
})

t.test('what is allowed is allowed in both readings or not at all', t => {
  const list = [allow({ pathPrefix: '/public/' })]
  t.equal(judge(list, '/public/a'), 0)
  t.equal(judge(list, '/public/../admin'), unmatched, 'climbs out')
  t.equal(judge(list, '/x/../public/a'), unmatched, 'climbs in')
  t.equal(judge(list, '/public/a%2Fb'), 0, 'an encoded slash stays inside')
  t.equal(judge([allow({ pathExact: '/a%2fb' })], '/a%2fb'), 0, 'an escape in a pattern means itself')
  t.end()
})

t.test('with default allow a denial in any reading wins over no match', t => {
  const list = [deny({ pathExact: '/admin' })]
  t.equal(judge(list, '//admin', { defaultAllow: true }), 0)
  t.equal(judge(list, '/%2Fadmin', { defaultAllow: true }), 0)
  t.equal(judge(list, '/other', { defaultAllow: true }), unmatched)
  t.end()
})

t.test('a permission that cannot be compiled denies what it would match', t => {
  const broken: [string, Permission][] = [
    ['bad regex', allow({ pathRegex: '[' })],
    ['long regex', allow({ pathRegex: 'a'.repeat(matchLimits.maxRegexLength + 1) })],
    ['backreference', allow({ pathRegex: '(a)\\1' })],
    ['bad header regex', allow({ header: [{ name: 'x', regex: '(' }] })],
    ['header without a test', allow({ header: [{ name: 'x' }] })],
    ['header without a name', allow({ header: [{ name: '', exact: 'x' }] })],
    ['pseudo header', allow({ header: [{ name: ':path', exact: '/' }] })],
    ['unknown action', { action: 'permit' }],
  ]
  for (const [name, permission] of broken) {
    const permissions = new Permissions([permission, allow({})], true)
    t.same(permissions.allows, [false, true], name)
    t.equal(permissions.judge({ method: 'GET', path: '/x', headers: [] }, judgePath('/x')!), 0, name)
  }
  t.equal(judge([allow({ pathRegex: '[', methods: ['PUT'] }), allow({})], '/'), 1, 'but only that')
  t.end()
})

t.test('a token is a part of what a permission matches; what only lacks one is never left to a default that allows', t => {
  const jwt = { providers: [{ name: 'okta' }] }
  const guarded = [{ ...allow({ pathPrefix: '/admin' }), jwt }]
  const tokens = { claims: (provider: string) => (provider === 'okta' ? {} : undefined) }
  const at = (list: Permission[], path: string, defaultAllow: boolean, reader?: typeof tokens) =>
    new Permissions(list, defaultAllow).judge({ method: 'GET', path, headers: [] }, judgePath(path)!, reader)
  t.equal(at(guarded, '/admin', false, tokens), 0)
  t.equal(at(guarded, '/admin', false), unproven)
  t.equal(at(guarded, '/admin', true), unproven)
  t.equal(at(guarded, '/other', true), unmatched)
  const open = [...guarded, allow({})]
  t.equal(at(open, '/admin', false), unproven, 'nor to a later permission, which is for what this one does not match')
  t.equal(at(open, '/x', false), 1)
  t.equal(at(open, '/%61dmin', false), unproven, 'in every reading of the path')
  t.equal(at([{ ...allow({ pathPrefix: '/a/b' }), jwt }, allow({})], '/a%2Fb', false), unproven)
  const sealed = [{ ...deny({ pathPrefix: '/admin' }), jwt }, allow({})]
  t.equal(at(sealed, '/admin', false), unmatched, 'of a denial neither: then the default decides')
  t.equal(at(sealed, '/admin', false, tokens), 0)
  t.equal(at([{ ...deny({ pathPrefix: '/' }), jwt }], '/', true), unmatched, 'a denial of those with a token concerns nobody else')
  t.equal(at([{ ...deny({ pathPrefix: '/' }), jwt }], '/', true, tokens), 0)
  t.equal(at(guarded, '//admin', true), unproven, 'in every reading of the path')
  t.end()
})

t.test('a hostile value costs a regex no more than its length', t => {
  const list = [allow({ pathRegex: '(a+)+b' }), allow({ header: [{ name: 'x', regex: '(x*)*y' }] })]
  const started = ownNow()
  t.equal(judge(list, `/${'a'.repeat(4000)}`, { headers: ['x', 'x'.repeat(4000)] }), unmatched)
  t.ok(ownNow() - started < 2000)
  t.end()
})

t.test('ordinary paths with escaped or doubled slashes stay inside a prefix', t => {
  const cases = [
    ['/api/v4/', '/api/v4/projects/group%2Fproject/repository/files/src%2F.gitignore'],
    ['/api/v4/projects/group%2Fproject/', '/api/v4/projects/group%2Fproject/issues'],
    ['/npm/', '/npm/@scope%2fname'],
    ['/inbox/', '/inbox/a//b'],
    ['/inbox/', '/inbox/a/../b'],
    ['/inbox/', '/inbox/a;v=1/100%25'],
    ['/fetch/https%3A%2F%2Fexample.com/', '/fetch/https%3A%2F%2Fexample.com/a'],
  ] as const
  for (const [pathPrefix, path] of cases) t.equal(judge([allow({ pathPrefix })], path), 0, path)
  t.end()
})

t.test('a regex that allows must match the decoded path too', t => {
  const permissions = [allow({ pathRegex: '/inbox/[^/]+' })]
  t.equal(judge(permissions, '/inbox/a%20b'), 0, 'an escaped space stays in its segment')
  t.equal(judge(permissions, '/inbox/a%2Fb'), unmatched, 'an escaped slash leaves it')
  const [explained] = new Permissions(permissions, false).explain({ method: 'GET', path: '', headers: [] }, judgePath('/inbox/a%2Fb')!)
  t.has(explained, { matches: false, why: 'path, which apps may read as /inbox/a/b' })
  t.end()
})

t.test("a denial matches every interpretation of the request's path, and of its own pattern", t => {
  const cases: [Http, string][] = [
    [{ pathPrefix: '/admin' }, '//host/admin'],
    [{ pathPrefix: '/admin' }, '/%61dmin/../public'],
    [{ pathPrefix: '/admin/' }, '/admin%3Bx/users'],
    [{ pathPrefix: '/%7Eroot' }, '/~root'],
    [{ pathRegex: String.raw`.*\.key$` }, '/a.key/.'],
  ]
  for (const [http, path] of cases) t.equal(judge([deny(http), allow({ pathPrefix: '/' })], path), 0, path)
  t.equal(judge([deny({ pathPrefix: '//' }), allow({ pathPrefix: '/' })], '/a%20b'), 1, 'a denial of // leaves other paths open')
  t.end()
})
