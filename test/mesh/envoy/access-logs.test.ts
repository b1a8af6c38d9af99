// No format makes an Envoy log a credential. deployment-parity.test.ts reads the log of a real one.
import t from 'tap'
import { logsOf, noteSecrets } from '../../../src/mesh/envoy/access-logs.ts'
import type { SidecarPlan } from '../../../src/mesh/plan/plan.ts'
import type { Self } from '../../../src/mesh/snapshot/snapshot.ts'

const formatOf = (self: Self) => (logsOf(self)[0] as any).typed_config.log_format
const withText = (textFormat: string) => ({ accessLogs: { textFormat } }) as Self
const textOf = (self: Self) => formatOf(self).text_format_source.inline_string.trim()

t.test('each operator that could print a secret is replaced', async t => {
  const cases = {
    '%RESP(SET-COOKIE):9% %TRAILER(X-TOKEN)% %QUERY_PARAM(code)% %RESP(LOCATION)%': '[secret] [secret] [secret] [secret]',
    '%REQ(:PATH):9%': '%REQ_WITHOUT_QUERY(:PATH):9%',
    '%PATH(WQ)%': '%REQ_WITHOUT_QUERY(X-ENVOY-ORIGINAL-PATH?:PATH)%',
    '%ENVIRONMENT(TOKEN)% %CEL(request.headers)% %DYNAMIC_METADATA(jwt)% %QUERY_PARAMS%': '- - - -',
    '%CEL(string(request.query))%': '%%CEL(string(request.query))%%',
  }
  for (const [format, expected] of Object.entries(cases)) t.equal(textOf(withText(format)), expected, format)
  const harmless = '%START_TIME(%s)% 100%% %REQ(X-A?X-B)% %QUERY_PARAM(page)% %UPSTREAM_LOCAL_ADDRESS%'
  t.equal(textOf(withText(harmless)), harmless, 'others stay')
  const jsonFormat = String.raw`{"a": ["\u0025REQ(COOKIE)%"]}`
  t.same(formatOf({ accessLogs: { jsonFormat } } as Self).json_format, { a: ['[secret]'] }, 'also in nested and escaped JSON')
})

t.test('the header of a JWT becomes a secret with its provider', async t => {
  const self = withText('%REQ(X-BADGE)%')
  const planWith = (...providers: object[]) =>
    ({ kind: 'sidecar', self, linked: new Map(), jwtProviders: new Map(providers.entries()) }) as unknown as SidecarPlan
  noteSecrets(planWith())
  t.equal(textOf(self), '%REQ(X-BADGE)%')
  t.ok(noteSecrets(planWith({ locations: [{ header: { name: 'X-Badge' } }] })), 'listeners must be made again')
  t.equal(textOf(self), '[secret]')
})
