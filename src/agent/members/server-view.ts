/**
 * How this server stands to the others that share the store: which of them judges whether a node is alive. A server judges the nodes that are connected
 * to it, or were last; the leading one also judges those of servers that have ended.
 */
import { nameKey } from '../../mesh/names/service-name.ts'
import type { Servers } from '../servers/servers.ts'
import type { Store } from '../store/store.ts'
import type { Member } from './members.ts'

export interface ServerView {
  /** Of the node of this server, which is no member while the server is alone. */
  readonly ownId: string
  /** The server that judges a node: this one, another one that lives, or `ended` for one that lives no more. */
  serverOf(member: Pick<Member, 'server' | 'isServer'>): 'own' | 'other' | 'ended'
  /** The ids of all servers that live. */
  living(): readonly string[]
  /** This server judges the nodes of ended servers, and forgets nodes. */
  readonly isLeading: boolean
  /** The record that this server had while it shared a store with others. It had another id then. */
  isFormerSelf(member: Pick<Member, 'id' | 'name' | 'isServer'>): boolean
  /** This server does not learn what the others write. */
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
    // Of several servers, the leading one lets a lost one leave when another took its place.
    isFormerSelf: () => false,
    serverOf({ server = '', isServer }) {
      // The node of a server is judged by server-nodes.ts.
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
