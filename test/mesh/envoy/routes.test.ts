// The routes of an Envoy change headers as a proxy of isthmus does.
import t from 'tap'
import { headerEdits } from '../../../src/mesh/envoy/routes.ts'

t.test('of a header in both Add and Set, only the value of Set remains', async t => {
  t.same(headerEdits('request', [{ add: { 'x-a': 'added' }, set: { 'x-a': 'set' } }])['request_headers_to_add'], [
    { header: { key: 'x-a', value: 'added' }, append_action: 'APPEND_IF_EXISTS_OR_ADD' },
    { header: { key: 'x-a', value: 'set' }, append_action: 'OVERWRITE_IF_EXISTS_OR_ADD' },
  ])
})
