/** The nodes as people see them, and what an operator can do about those that do not come back. */
import { MeshError } from '../../lib/errors.ts'
import type { Logger } from '../../lib/log.ts'
import { Gauge, type Registry } from '../../lib/metrics.ts'
import { defaultPartition } from '../../mesh/names/partition-name.ts'
import { isSameName, nameKey } from '../../mesh/names/service-name.ts'
import type { Liveness } from './liveness.ts'
import { memberStates, type Member, type MemberTable } from './members.ts'
import type { NodeRecords } from './node-records.ts'
import { aloneView, type ServerView } from './server-view.ts'

export interface RosterOptions {
  /** Default: this server is alone. */
  view?: Pick<ServerView, 'ownId'>
  members: MemberTable
  liveness: Pick<Liveness, 'isConnected' | 'isSilent' | 'left' | 'forget'>
  records: Pick<NodeRecords, 'amend'>
  /** Ends the connections of a node. */
  disconnect: (id: string) => void
  logger: Logger
}

export class Roster {
  readonly #options: RosterOptions

  constructor(options: RosterOptions) {
    this.#options = options
  }

  /**
   * By name, with other servers that share the store. Of several with one name, only the present holder: the others were replaced. Nodes from which no
   * server hears are shown as failed even if their services are still in use.
   */
  list(): Member[] {
    const { view = aloneView, members, liveness } = this.#options
    const names = new Set([...members.values()].map(({ name }) => nameKey(name)))
    const shown = (member: Member): Member =>
      member.state === 'alive' && liveness.isSilent(member.id) ? { ...member, state: 'failed' } : member
    const holders = [...names].sort().map(name => members.named(name)[0]!)
    return holders.filter(({ id }) => id !== view.ownId).map(shown)
  }

  /** Nodes that were removed for their absence, and that their key admits again. */
  absent(): Member[] {
    return this.#options.members.absentNodes()
  }

  isClient(nameOrId: string): boolean {
    const { members } = this.#options
    const member = members.get(nameOrId.toLowerCase()) ?? members.named(nameOrId)[0]
    return member !== undefined && !member.isServer
  }

  /**
   * Lets the lost nodes with this name leave; with `prune` they are no members any more. A connected node stays, as in Consul. `prune` with its id
   * instead of its name removes it, too: its agent has to join again. Of the name of this server, it removes the former nodes. False if there is no such node.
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
      throw new MeshError('invalid', `the node ${name} is connected; to remove it anyway, give its id: isthmus force-leave --prune ${id}`)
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

/** `others`: the members of other partitions than the default one, by partition. One without members has no series. */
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
