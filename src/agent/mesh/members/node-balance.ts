/**
 * Rebalances client agents across the servers. A restarted server has none, because agents stay at the server they failed over to. Each
 * agent asks its server once a minute, and a server with more than the average number of agents tells some of them to move.
 */
import type { Clock } from '../../../lib/clock.ts'
import type { Servers } from '../../nodes/servers/servers.ts'
import type { MemberTable } from './members.ts'

export interface NodeBalanceOptions {
  members: Pick<MemberTable, 'values'>
  servers: Pick<Servers, 'own' | 'list'>
  clock: Clock
  random?: () => number
}

/** The surplus that is tolerated: a tenth of the average number of nodes per server, plus a few nodes. */
const tolerance = { share: 0.1, nodes: 5 } as const
/** The fraction of the surplus nodes that is told to move each minute. They choose their next server themselves. */
const pace = 0.5
const countedMs = 5000

export class NodeBalance {
  readonly #options: NodeBalanceOptions
  #chance = 0
  #countedAtMs = Number.NEGATIVE_INFINITY

  constructor(options: NodeBalanceOptions) {
    this.#options = options
  }

  /** Decides whether the asking agent should move to another server. */
  shouldMove(): boolean {
    const { clock, random = Math.random } = this.#options
    const nowMs = clock.monotonicMs()
    if (nowMs - this.#countedAtMs >= countedMs) {
      this.#countedAtMs = nowMs
      this.#chance = this.#count()
    }
    return random() < this.#chance
  }

  #count(): number {
    const { members, servers } = this.#options
    const living = servers.list().value.filter(({ nodePort }) => nodePort !== 0).length
    let [all, own] = [0, 0]
    for (const { state, server, isServer } of members.values()) {
      if (state !== 'alive' || isServer) continue
      all += 1
      if (server === servers.own.id) own += 1
    }
    const share = all / Math.max(1, living)
    const surplus = own - share
    return surplus > share * tolerance.share + tolerance.nodes ? (surplus / own) * pace : 0
  }
}
