// The routes of an Envoy change headers as a proxy of isthmus does.
import t from 'tap'
import { headerEdits, withTimeout } from '../../../src/mesh/envoy/routes.ts'

t.test('of a header in both Add and Set, only the value of Set remains', async t => {
  t.same(headerEdits('request', [{ add: { 'x-a': 'added' }, set: { 'x-a': 'set' } }])['request_headers_to_add'], [
    { header: { key: 'x-a', value: 'added' }, append_action: 'APPEND_IF_EXISTS_OR_ADD' },
    { header: { key: 'x-a', value: 'set' }, append_action: 'OVERWRITE_IF_EXISTS_OR_ADD' },
  ])
})

t.test('PerTryTimeout limits each attempt, and does not extend the default timeout', async t => {
  const retries = { retry_on: '5xx' }
  t.same(
    withTimeout(9000, retries, 500),
    { timeout: '9.000s', retry_policy: { ...retries, per_try_timeout: '0.500s' } },
    'with RequestTimeout',
  )
  t.same(withTimeout(undefined, {}, 500), { timeout: '0s', retry_policy: { per_try_timeout: '0.500s' } }, 'without it')
  t.same(withTimeout(undefined, {}, 60_000), { timeout: '0s', retry_policy: { per_try_timeout: '15.000s' } }, 'above the default')
})
