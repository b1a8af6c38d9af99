/** A catalog with members, and nodes that report what they run. */
import { randomUUID } from 'node:crypto'
import { openResolver, type Resolver } from '../../../src/agent/identity/acl/resolver.ts'
import { Catalog } from '../../../src/agent/state/catalog/catalog.ts'
import { Tables } from '../../../src/agent/state/catalog/tables/tables.ts'
import type { JoinedNode } from '../../../src/agent/mesh/members/joined-node.ts'
import { Member, MemberTable, putMember } from '../../../src/agent/mesh/members/members.ts'
import { NodeRecords } from '../../../src/agent/mesh/members/node-records.ts'
import type { Store } from '../../../src/agent/state/store/store.ts'
import { systemClock, type Clock } from '../../../src/lib/clock.ts'
import { HealthCheck } from '../../../src/mesh/catalog/check.ts'
import { Node } from '../../../src/mesh/catalog/node.ts'
import { NodeService } from '../../../src/mesh/catalog/service.ts'
import { NodeSet } from '../../../src/wire/cluster/node-link.ts'
import { catalogScene } from './catalog-scene.ts'

export interface MemberScene {
  store: Store
  tables: Tables
  catalog: Catalog
  members: MemberTable
  records: NodeRecords
  /** Admits a node, and returns what the server knows of it. */
  admit: (name: string, id?: string) => Promise<JoinedNode>
  /** As after a restart of the server. */
  restart: () => Promise<void>
  close: () => Promise<void>
}

export async function memberScene(options: { resolver?: Resolver; clock?: Clock } = {}): Promise<MemberScene> {
  const { resolver = openResolver, clock = systemClock } = options
  const base = await catalogScene()
  const open = async () => {
    const { store } = base
    let members!: MemberTable
    const tables = await Tables.open(store, topics => [(members = new MemberTable(topics))])
    const catalog = new Catalog({ store, tables, datacenter: 'dc1' })
    return { store, tables, catalog, members, records: new NodeRecords({ store, tables, members, catalog, resolver, clock }) }
  }
  const scene: MemberScene = {
    ...(await open()),
    async admit(name, id = randomUUID()) {
      const { revision } = await scene.store.txn({
        ops: putMember(Member.parse({ id, name, joinedAt: clock.nowMs(), changedAt: clock.nowMs() })),
      })
      await scene.tables.reached(revision)
      return { id, name, address: '127.0.0.1' }
    },
    async restart() {
      scene.tables.close()
      await base.reopen()
      Object.assign(scene, await open())
    },
    async close() {
      scene.tables.close()
      await base.close()
    },
  }
  return scene
}

export interface Runs {
  services?: (Partial<NodeService> & { service: string; token?: string })[]
  checks?: (Partial<HealthCheck> & { checkId: string })[]
}

/** A set as it arrives: everything has its defaults. */
export function nodeSet(name: string, [epoch, sequence]: readonly [number, number], { services = [], checks = [] }: Runs = {}): NodeSet {
  return NodeSet.parse({
    epoch,
    sequence,
    node: Node.parse({ node: name, address: '10.0.0.1', datacenter: 'dc1' }),
    services: services.map(({ token = '', ...service }) => ({ token, service: NodeService.parse({ id: service.service, ...service }) })),
    checks: checks.map(check => HealthCheck.parse({ node: name, name: check.checkId, status: 'passing', ...check })),
  })
}
