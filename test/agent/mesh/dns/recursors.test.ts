/** Recursors that cannot be asked: the next one answers, and the agent goes on. */
import t from 'tap'
import { Recursors } from '../../../../src/wire/dns/recursors.ts'
import { systemClock } from '../../../../src/lib/clock.ts'
import { needsNoRouteTo } from '../../../support/needs.ts'
import { startRecursor } from './recursor.ts'

void t.test('a recursor without a route is passed over at once', { skip: await needsNoRouteTo('127.255.255.255') }, async t => {
  const recursor = await startRecursor()
  t.teardown(() => recursor.close())
  // The system refuses to connect to the broadcast address of the loopback network, as it does to one without a route.
  const addresses = ['127.255.255.255', `127.0.0.1:${recursor.port}`]
  const recursors = new Recursors({ addresses, strategy: 'sequential', timeoutMs: 60_000, clock: systemClock })
  t.teardown(() => recursors.close())
  t.same(await recursors.resolve('db.example.com.', 1), [{ type: 'A', name: 'db.example.com.', ttl: 300, address: '192.0.2.53' }])
})
