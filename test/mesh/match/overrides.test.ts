// A caller whose paths or methods are limited cannot leave them with a header that its app obeys.
import t from 'tap'
import { compileOrigin } from '../../../src/mesh/authorization/authorize.ts'
import type { Permission } from '../../../src/mesh/config/intention-entry.ts'

const allow = (http: NonNullable<Permission['http']>): Permission => ({ action: 'allow', http })
const inbox = [allow({ pathPrefix: '/inbox/' })]
const readOnly = [allow({ methods: ['GET', 'POST'] })]
const exceptPrivate: Permission[] = [{ action: 'deny', http: { pathPrefix: '/private' } }, allow({ pathPrefix: '/' })]

function ruleOf(permissions: Permission[], more: object = {}) {
  const source = { name: 'web', peer: 'east', destination: 'files', precedence: 9, permissions, ...more }
  return compileOrigin([source as never], 'east', { defaultAction: 'deny', httpLike: true })('web')
}

/** `lines` is a request line without its version, and headers with lower-case names. */
function requestOf(lines: string) {
  const [first, ...fields] = lines.split('\n')
  const [method, target] = first!.split(' ') as [string, string]
  return { method, target, path: target.split('?')[0]!, headers: fields.flatMap(each => each.split(': ')) }
}

const isAllowed = (permissions: Permission[], lines: string) => ruleOf(permissions).authorize(requestOf(lines)).allow

t.test('a header cannot lead to a path that is not shared', async t => {
  const destinations = [
    'http://localhost:9000/private/a',
    '/private/a',
    '/inbox/../private/a',
    '/inbox/%2e%2e/private/a',
    '/inbox/..%2fprivate/a',
    '/inbox/.\t./private/a',
    '/inbox/a?/../../private/a',
    '/private/a?/../../inbox/a',
    'http://localhost?/private/a',
    'http://localhost%2Fprivate/inbox/a',
    '//localhost/private/a',
    '../private/a',
  ]
  const requests = [
    ...destinations.map(each => `MOVE /inbox/a\ndestination: ${each}`),
    'COPY /inbox/a\ndestination: /private/a',
    'MOVE /inbox/a\ndestination: /inbox/b\ndestination: /inbox/c',
    'POST /inbox/a\nx-http-method-override: move\ndestination: /private/a',
    'GET /inbox/a\nx-original-url: /private/a',
    'GET /inbox/a\nx_rewrite.url: /private/a',
    'GET /inbox/a\npath_info: /private/a',
    'GET /inbox/private/a\nscript_name: /inbox',
    'GET /inbox/cut/private/a\nscript_name: cut/',
    'GET /inbox/private/a\nx-forwarded-prefix: /inbox/',
    'PUT /inbox/a\nx-amz-copy-source: private/a',
  ]
  for (const lines of requests) {
    t.ok(isAllowed(inbox, lines.split('\n')[0]!), 'the request is allowed without its headers')
    t.notOk(isAllowed(inbox, lines), `refused by an allowed path: ${JSON.stringify(lines)}`)
    t.notOk(isAllowed(exceptPrivate, lines), `refused by a denied path: ${JSON.stringify(lines)}`)
  }
})

t.test('a header or the query cannot choose a method that is not shared', async t => {
  const requests = [
    'POST /a\nx-http-method-override: delete',
    'POST /a\nx-http-method: DELETE',
    'GET /a\nx_method_override: PUT',
    'POST /a\nx-http-method-override: GET, DELETE',
    'POST /a\nx-http-method-override: POST/admin',
    'POST /a?b=1&_method=DELETE',
    'POST /a?%5F%6Dethod=DELETE',
    'POST /a?.method=DELETE',
  ]
  for (const lines of requests) t.notOk(isAllowed(readOnly, lines), JSON.stringify(lines))
  const mixed = [allow({ pathPrefix: '/a', methods: ['POST', 'DELETE'] }), allow({ pathPrefix: '/b', methods: ['POST'] })]
  t.notOk(isAllowed(mixed, 'POST /a\nx-original-url: /b\nx-http-method: DELETE'), 'two overrides are also checked together')
})

t.test('an override within the limits passes', async t => {
  const cases: [Permission[], string][] = [
    [inbox, 'MOVE /inbox/a\ndestination: https://user@[::1]:9000/inbox/caf%C3%A9 b'],
    [inbox, 'POST /inbox/a\ndestination: a-queue\nx-http-method-override: DELETE'],
    [inbox, 'GET /inbox/a\nx-forwarded-prefix: /files'],
    [inbox, 'PUT /inbox/a\nx-amz-copy-source: inbox/b?versionId=1'],
    [[allow({ pathExact: '/status' })], 'GET /status?a=1\nx-original-url: https://shop.example/status?a=1'],
    [readOnly, 'POST /a?payment_method=card\nx-http-method-override: GET\nx-original-url: anything'],
  ]
  for (const [permissions, lines] of cases) t.ok(isAllowed(permissions, lines), JSON.stringify(lines))
})

t.test('audit mode reports an override, and allows it', async t => {
  const rule = ruleOf(exceptPrivate, { audit: true })
  for (const destination of ['/private/a', 'ambiguous'])
    t.match(rule.authorize(requestOf(`MOVE /a\ndestination: ${destination}`)), { allow: true, audited: true }, destination)
})

t.test('the headers of a caller without such limits are not read', async t => {
  const request = Object.defineProperty(requestOf('MOVE /a'), 'headers', { get: () => t.fail('the headers were read') })
  t.ok(ruleOf([], { action: 'allow' }).authorize(request).allow, 'a plain intention')
  t.ok(ruleOf([allow({ pathPrefix: '/' })]).authorize(request).allow, 'a permission for every path')
})
