/** Nodes spread over the servers again after one of them was restarted. */
import t from 'tap'
import { Member } from '../../../../src/agent/mesh/members/members.ts'
import { NodeBalance } from '../../../../src/agent/mesh/members/node-balance.ts'
import { ServerRecord } from '../../../../src/agent/nodes/servers/server-table.ts'
import { FakeClock } from '../../../support/fake-clock.ts'
import { runSeed as seed, seeded } from '../../../support/seeded.ts'

t.test(`a server without nodes gets its share within minutes, and then all stay (seed ${seed})`, async t => {
  const random = seeded(seed)
  const clock = new FakeClock()
  const ids = ['a', 'b', 'c']
  const records = ids.map(id => ServerRecord.parse({ id, node: id, address: '10.0.0.1', nodePort: 8300 }))
  const nodes = Array.from({ length: 1000 }, (_, i) => Member.parse({ id: `n${i}`, server: ids[i % 2] }))
  const servers = { list: () => ({ value: records, index: 1, topics: [] }) }
  const balances = new Map(
    records.map(own => [own.id, new NodeBalance({ members: { values: () => nodes }, servers: { ...servers, own }, clock, random })]),
  )
  let moves = 0
  const minute = async () => {
    for (const [i, node] of nodes.entries()) {
      if (i % 100 === 0) await clock.advance(6000)
      if (!balances.get(node.server!)!.shouldMove()) continue
      const others = ids.filter(id => id !== node.server)
      node.server = others[Math.floor(random() * others.length)]!
      moves += 1
    }
  }
  const most = () => Math.max(...ids.map(id => nodes.filter(({ server }) => server === id).length))
  for (let minutes = 0; minutes < 20; minutes += 1) await minute()
  t.ok(most() < 400, `${most()} of 1000`)
  const before = moves
  t.ok(before < 1500, `${before} moves`)
  for (let minutes = 0; minutes < 10; minutes += 1) await minute()
  t.ok(moves - before < 50, `${moves - before} moves later`)
})
