/**
 * This server's view of the other servers that share the store, and of which server tracks each node's liveness. A server tracks the nodes
 * that are, or were last, connected to it. The leader also tracks the nodes of stopped servers.
 */
import { nameKey } from '../../../mesh/names/service-name.ts'
import type { Servers } from '../../nodes/servers/servers.ts'
import type { Store } from '../../state/store/store.ts'
import type { Member } from './members.ts'

export interface ServerView {
  /** The id of this server's node, which is not a member while the server is alone. */
  readonly ownId: string
  /** Returns which server tracks a node: this one, another live one, or `ended` for one that has stopped. */
  serverOf(member: Pick<Member, 'server' | 'isServer'>): 'own' | 'other' | 'ended'
  /** The ids of all live servers. */
  living(): readonly string[]
  /** True on the leader, which tracks the nodes of stopped servers, and removes nodes after `reconnect_timeout`. */
  readonly isLeading: boolean
  /** True for the record that this server had, under another id, while it shared a store with others. */
  isFormerSelf(member: Pick<Member, 'id' | 'name' | 'isServer'>): boolean
  /** True while this server does not see the writes of the others. */
  readonly isCutOff: boolean
}

export const aloneView: ServerView = {
  ownId: '',
  serverOf: () => 'own',
  living: () => [],
  isLeading: true,
  isFormerSelf: () => false,
  isCutOff: false,
}

/** A server that has not heard from the store for this time may have missed what others wrote. */
export const cutOffMs = 3000

export function serverView(
  servers: Pick<Servers, 'isAlone' | 'isLeading' | 'isAlive'> & {
    own: Pick<Servers['own'], 'id' | 'node'>
    list(): { value: readonly Pick<Servers['own'], 'id'>[] }
  },
  store: Pick<Store, 'lagMs'>,
): ServerView {
  const ownId = servers.own.id
  const ownName = nameKey(servers.own.node)
  if (servers.isAlone) {
    return { ...aloneView, ownId, isFormerSelf: ({ id, name, isServer = false }) => isServer && id !== ownId && nameKey(name) === ownName }
  }
  return {
    ownId,
    // With several servers, the leader makes a lost server leave once it is replaced (server-nodes.ts).
    isFormerSelf: () => false,
    serverOf({ server = '', isServer }) {
      // server-nodes.ts tracks the nodes of servers.
      if (isServer) return 'other'
      if (server === ownId) return 'own'
      return servers.isAlive(server) ? 'other' : 'ended'
    },
    living: () => servers.list().value.map(({ id }) => id),
    get isLeading() {
      return servers.isLeading
    },
    get isCutOff() {
      return store.lagMs > cutOffMs
    },
  }
}
