// The cookies of an app whose host or scheme is translated.
import t from 'tap'
import type { CookieHead } from '../../../src/mesh/match/cookie-rewrite.ts'
import { restoreHost, restoreScheme, upgradeScheme } from '../../../src/mesh/match/host-rewrite.ts'
import * as fc from '../../support/fast-check.ts'

function headOf(...fields: [string, string][]): CookieHead {
  return {
    get headers() {
      return fields.flat()
    },
    get: name => fields.find(each => each[0] === name)?.[1],
    remove: name => void (fields = fields.filter(each => each[0] !== name)),
    append: (name, value) => void fields.push([name, value]),
  }
}

function edited(cookie: string, edit: (head: CookieHead) => void): string {
  const head = headOf(['set-cookie', cookie])
  edit(head)
  return head.get('set-cookie')!
}

t.test('a cookie for the app is bound to the host of the caller', async t => {
  const cases: [cookie: string, asked: string, isForeign: boolean, wanted: string, why: string][] = [
    ['a=1; Domain=wiki.corp.example; Path=/', '127.0.0.1:9000', true, 'a=1; Path=/', "the app's own host"],
    ['a=1;DOMAIN = .Corp.Example', 'wiki.acme.localhost', true, 'a=1', 'a parent domain, in any spelling'],
    ['a=1; Domain=other.example', 'wiki.acme.localhost', true, 'a=1; Domain=other.example', 'a foreign domain stays invalid'],
    ['a=1; Domain=orp.example', 'localhost', true, 'a=1; Domain=orp.example', 'a suffix within a label is foreign'],
    ['a=1; Domain=x.example; Domain=corp.example; Domain=', 'localhost', true, 'a=1', 'the last Domain with a value decides'],
    ['a=1; Domain=acme.consul', 'wiki.virtual.acme.consul', true, 'a=1', "a partner's other names get no cookie"],
    ['a=1; Domain=corp.example', 'www.corp.example', false, 'a=1; Domain=corp.example', 'single sign-on behind a gateway stays'],
    ['a=1; Domain=corp.example', 'wiki.corp.example', true, 'a=1; Domain=corp.example', 'under its real name, nothing is translated'],
    ['domain=corp.example', 'localhost', true, 'domain=corp.example', 'a cookie may be named domain'],
  ]
  for (const [cookie, asked, isForeign, wanted, why] of cases)
    t.equal(
      edited(cookie, head => restoreHost(head, 'wiki.corp.example', asked, isForeign)),
      wanted,
      why,
    )
})

t.test('Secure is removed unless a browser requires it', async t => {
  const plain = (cookie: string) => edited(cookie, head => restoreScheme(head, 'localhost'))
  t.equal(plain('a=1; secure; SameSite=Lax'), 'a=1; SameSite=Lax', 'an ordinary cookie')
  for (const kept of ['__Host-a=1; Secure', '__secure-a=1; Secure', 'a=1; Secure; SameSite=None', 'a=1; Partitioned; Secure', 'secure'])
    t.equal(plain(kept), kept, kept)
})

t.test('a caller that uses HTTPS itself is recognized', async t => {
  t.notOk(upgradeScheme(headOf(['x-forwarded-proto', 'HTTPS, http'])), 'behind two proxies')
  t.notOk(upgradeScheme(headOf(['forwarded', 'for=192.0.2.1;proto=https'])), 'by RFC 7239')
  t.ok(upgradeScheme(headOf(['forwarded', 'proto=http, proto=https'])), 'only the first hop counts')
})

t.test('names, values and the order of cookies never change', async t => {
  const part = fc.oneof(fc.constantFrom(' Secure', 'Domain=corp.example', 'SameSite=None', 'a=b=c', ''), fc.string())
  const cookie = fc.array(part, { minLength: 1 }).map(parts => parts.join(';'))
  const pairs = (cookies: readonly string[]) => cookies.map(each => each.split(';')[0]).join('\n')
  const property = fc.property(fc.array(cookie), cookies => {
    const head = headOf(...cookies.map((each): [string, string] => ['set-cookie', each]))
    restoreHost(head, 'corp.example', 'localhost', true)
    restoreScheme(head, 'localhost')
    return pairs(head.headers.filter((_, at) => at % 2 === 1)) === pairs(cookies)
  })
  await t.resolves(fc.assert(property))
})
