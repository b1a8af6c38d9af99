// When the check of a shared tcp app connects. test/e2e/sharing/apps.test.ts has real apps.
import t from 'tap'
import { OnDemandProbe } from '../../src/checks/on-demand.ts'
import { freePorts } from '../support/free-ports.ts'

t.test('an app on another host is probed only from a failed call to the next success', async t => {
  const probe = new OnDemandProbe('192.0.2.1:3306', 'passing')
  const results = ['critical', 'critical', 'passing'] as const
  let connections = 0
  const run = async () => (await probe.run(async () => ({ status: results[connections++]!, output: '' }))).status
  t.strictSame([await run(), await run()], ['passing', 'passing'])
  t.equal(connections, 0, 'a working app gets no connection')
  probe.suspect()
  t.strictSame([await run(), await run(), await run(), await run()], [...results, 'passing'])
  t.equal(connections, 3, 'nor does one that has recovered')
})

t.test('a local app that works without a listening socket is probed once', async t => {
  const probe = new OnDemandProbe(`127.0.0.1:${(await freePorts(1))[0]}`, 'passing')
  let connections = 0
  for (let run = 0; run < 3; run++) await probe.run(async () => ({ status: 'passing', output: String(++connections) }))
  t.equal(connections, 1)
})
