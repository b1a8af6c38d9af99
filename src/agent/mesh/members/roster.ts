/** The list of members that operators see, and `force-leave` for nodes that do not come back. */
import { advised, isthmus } from '../../../lib/text/advice.ts'
import { MeshError } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import { Gauge, type Registry } from '../../../lib/metrics.ts'
import { defaultPartition } from '../../../mesh/names/partition-name.ts'
import { isSameName, nameKey } from '../../../mesh/names/service-name.ts'
import type { Liveness } from './liveness.ts'
import { memberStates, type Member, type MemberTable } from './members.ts'
import type { NodeRecords } from './node-records.ts'
import { aloneView, type ServerView } from './server-view.ts'

export interface RosterOptions {
  /** The other servers of the cluster. Default: this is a single server. */
  view?: Pick<ServerView, 'ownId'>
  members: MemberTable
  liveness: Pick<Liveness, 'isConnected' | 'isSilent' | 'left' | 'forget'>
  records: Pick<NodeRecords, 'amend'>
  /** Closes the connections of a node. */
  disconnect: (id: string) => void
  logger: Logger
}

export class Roster {
  readonly #options: RosterOptions

  constructor(options: RosterOptions) {
    this.#options = options
  }

  /** True if the node's agent is connected, and has not announced that it stops. */
  isAlive(id: string): boolean {
    const { members, liveness } = this.#options
    return liveness.isConnected(id) && members.get(id)?.state === 'alive'
  }

  /**
   * Lists the members by name, including the other servers that share the store. If several have one name, only the current holder is
   * listed, because it replaced the others. A node that no server hears from is shown as failed, even if its services are still in use.
   */
  list(): Member[] {
    const { view = aloneView, members, liveness } = this.#options
    const names = new Set([...members.values()].map(({ name }) => nameKey(name)))
    const shown = (member: Member): Member =>
      member.state === 'alive' && liveness.isSilent(member.id) ? { ...member, state: 'failed' } : member
    const holders = [...names].sort().map(name => members.named(name)[0]!)
    return holders.filter(({ id }) => id !== view.ownId).map(shown)
  }

  /** Returns the nodes that were removed after `reconnect_timeout`, and can rejoin with their key. */
  absent(): Member[] {
    return this.#options.members.absentNodes()
  }

  isClient(nameOrId: string): boolean {
    const { members } = this.#options
    const member = members.get(nameOrId.toLowerCase()) ?? members.named(nameOrId)[0]
    return member !== undefined && !member.isServer
  }

  /**
   * Makes the lost nodes with this name leave; `prune` also removes them from the members. A connected node stays, as in Consul, unless
   * `prune` is used with its id: its agent then has to join again. For the name of this server, only former nodes are affected. Returns
   * false if there is no such node.
   */
  async forceLeave(nameOrId: string, prune: boolean): Promise<boolean> {
    const { view = aloneView, members, liveness, records, disconnect, logger } = this.#options
    const absent = this.absent().filter(({ id, name }) => id === nameOrId.toLowerCase() || isSameName(name, nameOrId))
    for (const { id } of absent) await liveness.forget(id)
    const byId = members.get(nameOrId.toLowerCase())
    const found = byId ? [byId] : members.named(nameOrId).filter(({ id }) => id !== view.ownId)
    const connected = found.find(({ id }) => liveness.isConnected(id))
    if (connected?.isServer && prune && (byId || found.length === 1)) {
      throw new MeshError('invalid', `the server ${connected.name} is running; stop it first: isthmus leave`)
    }
    if (connected && prune && !byId && found.length === 1) {
      const { name, id } = connected
      throw new MeshError(
        'invalid',
        advised`the node ${name} is connected; to remove it anyway, give its id: ${isthmus`force-leave --prune ${id}`}`,
      )
    }
    for (const member of found) {
      const { id, name, state } = member
      if (member === connected && !(prune && byId)) logger.info({ node: name, id }, 'force-leave has no effect: the node is connected')
      else if (prune) {
        await liveness.forget(id)
        disconnect(id)
        logger.warn({ node: name, id }, 'a node was removed; its agent has to join again')
      } else {
        if (state !== 'left') await liveness.left({ id })
        await records.amend(id, { isForcedOut: true })
      }
    }
    return found.length + absent.length > 0
  }
}

type Counted = Iterable<Pick<Member, 'state' | 'isServer'>>

/** `others` returns the members of each non-default partition. A partition without members has no series. */
export function memberMetrics(
  registry: Registry,
  members: () => Counted,
  others: () => Iterable<[string, Counted]> = () => [],
): Gauge<'state' | 'partition'> {
  return new Gauge({
    name: 'isthmus_agent_members',
    help: 'Nodes whose agents joined this cluster, by state: alive, left, or failed (lost).',
    labelNames: ['state', 'partition'] as const,
    registers: [registry],
    collect() {
      this.reset()
      for (const [partition, each] of [[defaultPartition, members()] as const, ...others()]) {
        const nodes = [...each].filter(({ isServer }) => !isServer)
        const place = partition === defaultPartition ? undefined : { partition }
        if (place && nodes.length === 0) continue
        for (const state of memberStates) this.set({ state, ...place }, nodes.filter(node => node.state === state).length)
      }
    },
  })
}
