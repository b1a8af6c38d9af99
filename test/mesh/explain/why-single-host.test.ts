// The advice of `why` on a host of `up`.
import t from 'tap'
import { plainText } from '../../../src/lib/text/advice.ts'
import type { WhyStep } from '../../../src/mesh/explain/why-report.ts'
import { singleHostAdvice } from '../../../src/mesh/explain/why-single-host.ts'

t.test('the operator of a peer is asked only about a fault on that side', async t => {
  const call = { source: { service: 'host', peer: '' }, destination: { service: 'erp', peer: 'acme' } }
  const gateway = { step: 'gateway', state: 'failed', code: 'no-gateway', text: '' } as const
  const instances = { ...gateway, step: 'endpoints', code: 'no-healthy-endpoint', isLocalGateway: true } as const
  const advice = (step: WhyStep) => plainText(singleHostAdvice(step, call, { opensPorts: true, hasPeering: true })!)
  t.match(advice(gateway), 'ask the operator of acme', 'its gateway is down')
  t.match(advice(instances), 'ask the operator of acme', 'its app is down')
  t.equal(advice({ ...gateway, isLocalGateway: true }), 'for the cause and its repair: isthmus status', 'our gateway is down')
})
