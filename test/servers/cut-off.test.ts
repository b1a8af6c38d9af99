// A server that no longer reaches etcd refuses reads that could be out of date, serves those that may be, and is left by the agents of other hosts.
import t from 'tap'
import { skipWithoutEtcd } from '../support/etcd.ts'
import { loudly } from '../support/go-program.ts'
import { cutOffServers } from './cut-off.ts'
import { missingForNetwork } from './network.ts'
import { checkSpeed } from '../support/speed.ts'

t.setTimeout(600_000)
const skip = loudly(skipWithoutEtcd || missingForNetwork())

t.test('servers that are cut off from etcd', { skip }, async t => {
  for (const { usual, stale, write, agentsSeconds, backSeconds } of await cutOffServers()) {
    t.equal(usual.status, 500)
    t.match(usual.text, /No cluster leader/)
    checkSpeed(t, 'a read is refused', usual.seconds * 1000, 10_000)
    t.equal(write.status, 500)
    t.same(stale, { text: 'before', knownLeader: 'false' })
    checkSpeed(t, 'the agents of other hosts write again', agentsSeconds * 1000, 5000)
    checkSpeed(t, 'the server is back after its network', backSeconds * 1000, 5000)
  }
})
