/** How long a server that does not lead keeps dialers waiting for one that does. */
import t from 'tap'
import { LeaderWatch } from '../../../../src/agent/mesh/peering/leader-watch.ts'
import type { ServerRecord } from '../../../../src/agent/nodes/servers/server-table.ts'
import { FakeClock } from '../../../support/fake-clock.ts'

const record = (id: string) => ({ id, address: `10.0.0.${id}`, grpcTlsPort: 8503 }) as ServerRecord

/** The server 1. `resolves` advances the clock by that time and tells whether the wait is over. */
function scene({ leader, reached = false }: { leader?: string; reached?: boolean }) {
  const clock = new FakeClock()
  const state = { leads: false, leader, reached }
  const probed: string[] = []
  const watch = new LeaderWatch({
    leads: () => state.leads,
    servers: {
      own: record('1'),
      get leader() {
        return state.leader === undefined ? undefined : record(state.leader)
      },
    },
    transport: {
      reaches: (host, port) => {
        probed.push(`${host}:${port}`)
        return Promise.resolve(state.reached)
      },
    },
    clock,
  })
  let isOver = false
  void watch.settled().then(() => (isOver = true))
  const resolves = async (ms: number) => {
    await clock.advance(ms)
    return isOver
  }
  return { state, watch, probed, resolves }
}

void t.test('a leader that takes connections is known at once', async t => {
  const { probed, resolves } = scene({ leader: '2', reached: true })
  t.equal(await resolves(0), true)
  t.same(probed, ['10.0.0.2:8503'])
})

void t.test('a leader that takes none may have ended: the wait is for the next one', async t => {
  const { state, resolves } = scene({ leader: '2' })
  t.equal(await resolves(5000), false)
  Object.assign(state, { leader: '3', reached: true })
  t.equal(await resolves(100), true)
})

void t.test('this server may be the next one', async t => {
  const { state, probed, resolves } = scene({ leader: '1' })
  t.equal(await resolves(1000), false, 'elected, and not ready')
  state.leads = true
  t.equal(await resolves(100), true)
  t.same(probed, [])
})

void t.test('the wait ends without a leader, and when this server closes', async t => {
  const patient = scene({})
  t.equal(await patient.resolves(7900), false)
  t.equal(await patient.resolves(200), true)
  const closing = scene({})
  t.equal(await closing.resolves(0), false)
  closing.watch.close()
  t.equal(await closing.resolves(100), true)
})
