/** Several servers that share a store, without sockets: each has its own tables and watches over the nodes that are connected to it. */
import type { Test } from 'tap'
import { openResolver } from '../../../src/agent/identity/acl/resolver.ts'
import { Catalog } from '../../../src/agent/state/catalog/catalog.ts'
import { Tables } from '../../../src/agent/state/catalog/tables/tables.ts'
import type { JoinedNode } from '../../../src/agent/mesh/members/joined-node.ts'
import { Liveness } from '../../../src/agent/mesh/members/liveness.ts'
import { MemberTable } from '../../../src/agent/mesh/members/members.ts'
import { NodeRecords } from '../../../src/agent/mesh/members/node-records.ts'
import { Roster } from '../../../src/agent/mesh/members/roster.ts'
import { serverView } from '../../../src/agent/mesh/members/server-view.ts'
import { StoreLayer } from '../../../src/agent/state/store/store-layer.ts'
import type { Txn, TxnResult } from '../../../src/agent/state/store/store.ts'
import { silentLogger } from '../../../src/lib/log.ts'
import { FakeClock } from '../fake-clock.ts'
import { memberScene, type MemberScene } from './member-scene.ts'

/** One server's view of the store. */
class ServerStore extends StoreLayer {
  /** Milliseconds for which it has been cut off. */
  lag = 0
  /** Awaited before each transaction. */
  before: () => Promise<void> = () => Promise.resolve()
  written = 0

  override get lagMs(): number {
    return this.lag
  }

  override async txn(txn: Txn): Promise<TxnResult> {
    await this.before()
    const result = await super.txn(txn)
    if (result.ok && txn.ops.length > 0) this.written += 1
    return result
  }
}

export interface MemberServer extends Pick<MemberScene, 'tables' | 'catalog' | 'members' | 'records'> {
  id: string
  store: ServerStore
  liveness: Liveness
  roster: Roster
  /** The nodes whose connections it ended. */
  disconnected: string[]
  /** An agent connects; `process` as it tells with its first call. */
  connects: (node: JoinedNode, process?: string) => { node: JoinedNode; close(): void }
  /** The process ends: the others notice it at once. */
  end: () => void
}

export interface MemberServers {
  clock: FakeClock
  scene: MemberScene
  servers: MemberServer[]
}

/** The first of them that lives leads. */
export async function memberServers(t: Test, names: readonly string[]): Promise<MemberServers> {
  const clock = new FakeClock()
  const scene = await memberScene({ clock })
  const alive = new Set(names)
  const servers: MemberServer[] = []
  for (const id of names) {
    const store = new ServerStore(scene.store)
    let members!: MemberTable
    const tables = await Tables.open(store, topics => [(members = new MemberTable(topics))])
    const catalog = new Catalog({ store, tables, datacenter: 'dc1' })
    const view = serverView(
      {
        isAlone: false,
        own: { id, node: id },
        get isLeading() {
          return [...alive][0] === id
        },
        isAlive: each => alive.has(each),
        list: () => ({ value: [...alive].map(each => ({ id: each })) }),
      },
      store,
    )
    const logger = silentLogger()
    const records = new NodeRecords({ store, tables, members, catalog, resolver: openResolver, server: id, clock })
    const disconnected: string[] = []
    const disconnect = (node: string) => void disconnected.push(node)
    const liveness = new Liveness({ members, records, view, disconnect, clock, logger })
    const roster = new Roster({ members, liveness, records, view, disconnect, logger })
    const end = () => {
      alive.delete(id)
      liveness.close()
      tables.close()
    }
    servers.push({
      id,
      store,
      tables,
      catalog,
      members,
      records,
      liveness,
      roster,
      disconnected,
      connects(from, process) {
        const node = { ...from, process }
        let isOpen = true
        const connection = liveness.connected(node, () => Promise.resolve(isOpen))
        return {
          node,
          close() {
            isOpen = false
            connection.close()
          },
        }
      },
      end,
    })
  }
  t.teardown(async () => {
    for (const each of servers) if (alive.has(each.id)) each.end()
    await scene.close()
  })
  return { clock, scene, servers }
}
