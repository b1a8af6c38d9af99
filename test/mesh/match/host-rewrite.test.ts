// The URLs in headers follow a translated host and scheme, in both directions.
import t from 'tap'
import { downgradeDestination, restoreHost, restoreScheme, rewriteHost, upgradeScheme } from '../../../src/mesh/match/host-rewrite.ts'
import { headersAt, requestHeaders, responseHeaders } from './url-headers.ts'

const [caller, app] = ['localhost:9000', 'files.corp']

function headOf(given: [string, string][]) {
  let lines = given
  return {
    authority: caller,
    get headers() {
      return lines.flat()
    },
    get: (name: string) => lines.find(([each]) => each === name)?.[1],
    remove: (name: string) => void (lines = lines.filter(([each]) => each !== name)),
    append: (name: string, value: string) => void lines.push([name, value]),
    sorted: () => lines.toSorted(([a], [b]) => a.localeCompare(b)),
  }
}

const withTls = (headers: readonly (readonly [string, string])[]) =>
  headers.map(([name, value]) => [name, value.replace(/(http|ws)(?=:\/\/SITE)/g, '$1s')] as const)

t.test('an app with TLS and its own Host gets its own URLs', async t => {
  const head = headOf(headersAt(requestHeaders, caller, app))
  upgradeScheme(head)
  rewriteHost(head, app)
  head.remove('x-forwarded-proto')
  t.strictSame(head.sorted(), headOf(headersAt(withTls(requestHeaders), app, app)).sorted())
})

t.test("the caller gets its own URLs, and other sites' URLs unchanged", async t => {
  const head = headOf(headersAt(withTls(responseHeaders), app, app))
  restoreHost(head, app, caller)
  restoreScheme(head, caller)
  t.strictSame(head.sorted(), headOf(headersAt(responseHeaders, caller, app)).sorted())
})

t.test("a destination that already names the app's host stays", async t => {
  const head = headOf([['destination', `http://${app}/b`]])
  rewriteHost(head, app)
  t.equal(head.get('destination'), `http://${app}/b`)
})

t.test('an app without TLS gets the destination of an HTTPS caller with its own scheme', async t => {
  const head = headOf(headersAt(withTls(requestHeaders), caller, app))
  downgradeDestination(head)
  t.equal(head.get('destination'), `http://${caller}/inbox/b`)
  t.equal(head.get('origin'), `https://${caller}`, 'the origin still agrees with X-Forwarded-Proto')
})
