/** Which nodes count as lost, in simulated time. */
import t from 'tap'
import { LivenessRules, livenessTimes, type MemberFacts } from '../../../../src/agent/mesh/members/liveness-rules.ts'
import { runSeed as seed, seeded } from '../../../support/seeded.ts'

const { beatMs } = livenessTimes
const day = 24 * 3_600_000

/** A server with its members, which does what the rules ask for. */
class Server {
  readonly rules = new LivenessRules({ reconnectTimeoutMs: 3 * day })
  readonly members = new Map<string, MemberFacts>()
  readonly #connections = new Map<string, object>()
  /** Since the start, pauses included. */
  nowMs = 0
  wallMs = 1_000_000 * day
  /** `nowMs` and node. */
  readonly lost: [number, string][] = []

  constructor(nodes: number, state: MemberFacts['state'] = 'alive') {
    for (let i = 0; i < nodes; i += 1) this.members.set(`n${i}`, { id: `n${i}`, state, changedAt: this.wallMs })
  }

  connect(...ids: string[]): void {
    for (const id of ids) {
      const connection = {}
      this.rules.connected(id, connection)
      this.#connections.set(id, connection)
      this.#set(id, 'alive')
    }
  }

  disconnect(...ids: string[]): void {
    for (const id of ids) this.rules.disconnected(id, this.#connections.get(id)!)
  }

  beat(elapsedMs: number = beatMs): void {
    this.nowMs += elapsedMs
    this.wallMs += elapsedMs
    const { alive, lost, forgotten } = this.rules.beat(elapsedMs, this.wallMs, this.members.values())
    for (const id of alive) this.#set(id, 'alive')
    for (const id of lost) {
      this.lost.push([this.nowMs, id])
      this.#set(id, 'failed')
    }
    for (const id of forgotten) this.members.delete(id)
  }

  run(ms: number): void {
    for (const end = this.nowMs + ms; this.nowMs < end;) this.beat()
  }

  #set(id: string, state: MemberFacts['state']): void {
    if (this.members.get(id)?.state !== state) this.members.set(id, { id, state, changedAt: this.wallMs })
  }
}

const ids = (server: Server) => [...server.members.keys()]

t.test('a node whose connection breaks is lost after 10 seconds, and alive again when it connects', async t => {
  const server = new Server(3)
  server.connect(...ids(server))
  server.run(5000)
  server.disconnect('n1', 'n2')
  server.run(9000)
  server.connect('n2')
  t.strictSame(server.lost, [])
  server.run(3000)
  t.strictSame(server.lost, [[15_000, 'n1']])
  server.connect('n1')
  t.strictSame(
    [...server.members.values()].map(({ state }) => state),
    ['alive', 'alive', 'alive'],
  )
})

t.test('the end of a former connection says nothing of a node that has connected again', async t => {
  const server = new Server(1)
  const [first, second] = [{}, {}]
  server.rules.connected('n0', first)
  server.rules.connected('n0', second)
  server.rules.disconnected('n0', first)
  server.run(60_000)
  t.strictSame(server.lost, [])
  server.rules.disconnected('n0', second)
  server.run(10_000)
  t.strictSame(server.lost, [[70_000, 'n0']])
})

t.test('after a start nodes have 30 seconds to connect, and a tenth of them is declared lost in a minute', async t => {
  const server = new Server(30)
  server.run(29_000)
  t.strictSame(server.lost, [])
  server.connect(...ids(server).slice(0, 20))
  server.run(5 * 60_000)
  const counts = new Map<number, number>()
  for (const [at] of server.lost) counts.set(at, (counts.get(at) ?? 0) + 1)
  t.strictSame(
    [...counts],
    [
      [30_000, 3],
      [90_000, 3],
      [150_000, 3],
      [210_000, 1],
    ],
  )
  const small = new Server(2)
  small.run(100_000)
  t.strictSame(
    small.lost.map(([at]) => at),
    [30_000, 90_000],
  )
})

t.test('a node that has connected since the start has 10 seconds; many can be lost at once when most were back', async t => {
  for (const isWhole of [false, true]) {
    const server = new Server(30)
    server.connect(...(isWhole ? ids(server) : ['n0', 'n1', 'n2', 'n3', 'n4']))
    server.run(2000)
    server.disconnect('n0', 'n1', 'n2', 'n3', 'n4')
    server.run(10_000)
    const lost = isWhole ? ['n0', 'n1', 'n2', 'n3', 'n4'] : ['n0', 'n1', 'n2']
    t.strictSame(
      server.lost,
      lost.map(id => [12_000, id]),
    )
  }
})

t.test('a pause of the server declares nobody lost: all nodes have 30 seconds after it', async t => {
  for (const pauseMs of [3000, 4000, 12_000, 3_600_000, 30 * day]) {
    const server = new Server(10)
    server.connect(...ids(server))
    server.run(5000)
    server.disconnect('n0')
    server.run(8000)
    server.beat(pauseMs)
    t.strictSame(server.lost, [], `${pauseMs} ms`)
    // Their connections ended in the pause, and the server hears of it only now.
    if (pauseMs > 3000) {
      server.disconnect(...ids(server).slice(1))
      server.run(29_000)
      t.strictSame(server.lost, [], `29 s after ${pauseMs} ms`)
      server.connect(...ids(server))
    }
    server.run(60_000)
    t.equal(server.lost.length, pauseMs > 3000 ? 0 : 1)
  }
})

t.test('a lost node is forgotten after the timeout, and not before this server has missed it for an hour', async t => {
  const server = new Server(1, 'failed')
  server.run(day)
  server.connect('n0')
  server.disconnect('n0')
  server.run(10_000)
  server.run(3 * day - beatMs)
  t.equal(server.members.size, 1)
  server.run(2 * beatMs)
  t.equal(server.members.size, 0)
  // The server was off for a year, or its clock was wrong.
  for (const wrongMs of [365 * day, -365 * day]) {
    const late = new Server(1, 'left')
    late.wallMs += wrongMs
    late.run(3_599_000)
    t.equal(late.members.size, 1)
    late.run(wrongMs > 0 ? 2000 : 3 * day)
    t.equal(late.members.size, 0)
  }
})

t.test(`whatever happens, only silent nodes are lost, and in time (seed ${seed})`, async t => {
  const random = seeded(seed)
  for (let round = 0; round < (process.env['ISTHMUS_DEEP'] ? 5000 : 200); round += 1) {
    const server = new Server(1 + Math.floor(random() * 40))
    /** Since when each node is away, in time without pauses; undefined while it is connected. */
    const away = new Map<string, number | undefined>(ids(server).map(id => [id, undefined]))
    server.connect(...away.keys())
    server.beat()
    let awakeMs = 0
    let hasPaused = false
    for (let step = 0; step < 300 && t.passing; step += 1) {
      for (const [id, since] of away) {
        if (random() > 0.02) continue
        if (since === undefined) server.disconnect(id)
        else server.connect(id)
        away.set(id, since === undefined ? awakeMs : undefined)
      }
      const known = server.lost.length
      const pauseMs = random() < 0.01 ? Math.floor(random() * 100_000) : beatMs
      server.beat(pauseMs)
      if (pauseMs > 2 * beatMs) hasPaused = true
      else awakeMs += pauseMs
      for (const [, id] of server.lost.slice(known)) {
        const since = away.get(id)
        if (since === undefined || awakeMs - since < livenessTimes.lostAfterMs - 4 * beatMs)
          t.fail(`round ${round}: ${id} was lost at ${awakeMs}, away since ${since}`)
      }
      // Without a pause, a silent node is lost in time.
      for (const [id, since] of away) {
        const isPlain = since !== undefined && !hasPaused
        if (isPlain && awakeMs - since > 11_000 && server.members.get(id)?.state === 'alive')
          t.fail(`round ${round}: ${id} is silent since ${since}, and alive at ${awakeMs}`)
      }
    }
    if (!t.passing) return
  }
  t.pass('no node was lost too early or too late')
})

t.test('after a start or a restore, nodes are known to be silent after 10 seconds, before they may count as lost', async t => {
  const server = new Server(40)
  server.connect('n0')
  const silent = () => ids(server).filter(id => server.rules.isSilent(id)).length
  server.run(9000)
  t.equal(silent(), 0)
  server.run(3000)
  t.equal(silent(), 39, 'all unconnected nodes are silent')
  t.equal(server.lost.length, 0, 'none is lost yet')
  server.connect('n1')
  t.equal(silent(), 38)
  server.beat(60_000)
  t.equal(silent(), 0, 'after a pause, all have to connect again')
})
