/** When the duties of the leading server are started and stopped. */
import t from 'tap'
import { LeaderDuties } from '../../../../src/agent/nodes/servers/duties.ts'
import type { Term } from '../../../../src/agent/state/store/leader-election.ts'
import { silentLogger } from '../../../../src/lib/log.ts'
import { FakeClock, settle } from '../../../support/fake-clock.ts'

function scene({ isAlone = false } = {}) {
  const clock = new FakeClock()
  const happened: string[] = []
  let tell = () => {}
  const leadership = {
    term: undefined as Term | undefined,
    onChange: (listener: () => void) => void (tell = listener),
    resign: async () => void happened.push('resign'),
  }
  const state = { fails: false }
  const duty = {
    start: async ({ number }: Term) => {
      if (state.fails) throw new Error('the store does not answer')
      happened.push(`start ${number}`)
    },
    stop: () => void happened.push('stop'),
  }
  const reached = async (revision: number) => void happened.push(`reached ${revision}`)
  const duties = new LeaderDuties({ leadership, duties: [duty], reached, clock, logger: silentLogger() })
  const elect = async (number?: number) => {
    leadership.term = number === undefined ? undefined : ({ number, holds: true } as Term)
    tell()
    await settle()
  }
  if (isAlone) leadership.term = { number: 0, holds: true } as Term
  return { clock, duties, elect, state, happened: () => happened.splice(0) }
}

void t.test('each term begins anew, also of the same server', async t => {
  const { duties, elect, happened } = scene()
  await duties.begin()
  t.same(happened(), [])
  await elect(5)
  t.same(happened(), ['reached 5', 'start 5'])
  await elect(9)
  t.same(happened(), ['stop', 'reached 9', 'start 9'])
  await elect()
  t.same(happened(), ['stop'])
  await elect(12)
  await duties.close()
  t.same(happened(), ['reached 12', 'start 12', 'stop', 'resign'])
})

void t.test('a duty that cannot be started is tried again while this server leads', async t => {
  const { clock, duties, elect, state, happened } = scene()
  state.fails = true
  await duties.begin()
  await elect(5)
  t.same(happened(), ['reached 5', 'stop'])
  state.fails = false
  await clock.advance(1000)
  t.same(happened(), ['reached 5', 'start 5'])
  await duties.close()
})

void t.test('the only server of a store does not start without its duties', async t => {
  const { duties, state } = scene({ isAlone: true })
  state.fails = true
  await t.rejects(duties.begin(), { message: 'the store does not answer' })
})
