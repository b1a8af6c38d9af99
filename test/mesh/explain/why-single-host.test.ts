// The advice of `why` on a host of `up`.
import t from 'tap'
import { singleHostAdvice } from '../../../src/mesh/explain/why-single-host.ts'

t.test('the operator of a peer is asked only about a fault on that side', async t => {
  const call = { source: { service: 'host', peer: '' }, destination: { service: 'erp', peer: 'acme' } }
  const gateway = { step: 'gateway', state: 'failed', code: 'no-gateway', text: '' } as const
  const instances = { ...gateway, step: 'endpoints', code: 'no-healthy-endpoint', isLocalGateway: true } as const
  t.match(singleHostAdvice(gateway, call), 'ask the operator of acme', 'its gateway is down')
  t.match(singleHostAdvice(instances, call), 'ask the operator of acme', 'its app is down')
  t.equal(
    singleHostAdvice({ ...gateway, isLocalGateway: true }, call),
    'for the cause and its repair: isthmus status',
    'our gateway is down',
  )
})
