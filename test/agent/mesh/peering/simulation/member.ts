/** What one of several simulated servers has besides: its place among the others, the election, and the duties of the one that leads. */
import { splitHostPort } from '../../../../../src/lib/net/address.ts'
import type { Clock } from '../../../../../src/lib/clock.ts'
import type { Logger } from '../../../../../src/lib/log.ts'
import type { Catalog } from '../../../../../src/agent/state/catalog/catalog.ts'
import { keys } from '../../../../../src/agent/state/catalog/keys.ts'
import { Tables } from '../../../../../src/agent/state/catalog/tables/tables.ts'
import { LeaderDuties, type Duty } from '../../../../../src/agent/nodes/servers/duties.ts'
import { Presence } from '../../../../../src/agent/nodes/servers/presence.ts'
import { ElectionTable, ServerRecord, ServerTable } from '../../../../../src/agent/nodes/servers/server-table.ts'
import { Servers } from '../../../../../src/agent/nodes/servers/servers.ts'
import type { Store } from '../../../../../src/agent/state/store/store.ts'
import { LeaderElection } from '../../../../../src/agent/state/store/leader-election.ts'

export interface MemberOptions {
  store: Store
  /** For the election and the writes of the leader. */
  guarded: Store
  address: string
  clock: Clock
  logger: Logger
}

export class Member {
  readonly servers: Servers
  readonly #leadership: LeaderElection
  readonly #presence: Presence
  readonly #options: MemberOptions & { tables: Tables; own: ServerRecord }
  #duties: LeaderDuties | undefined

  constructor(options: MemberOptions & { tables: Tables; own: ServerRecord; table: ServerTable; election: ElectionTable }) {
    const { store, guarded, clock, logger, own, table, election } = options
    this.#options = options
    this.#leadership = new LeaderElection({ store: guarded, key: keys.leader(), server: own.id, isAlone: false, clock, logger })
    this.servers = new Servers({ isAlone: false, own: () => own, table, election, leadership: this.#leadership, store })
    this.#presence = new Presence({ store, own: () => own, clock, logger })
  }

  /** Shows itself to the others, and does the duty whenever it leads. */
  async begin(duty: Duty, catalog: Catalog): Promise<void> {
    const { tables, own, clock, logger } = this.#options
    await this.#leadership.start()
    await this.#presence.show()
    const service = { id: 'consul', service: 'consul', port: own.grpcTlsPort, meta: { grpc_tls_port: String(own.grpcTlsPort) } }
    // The store may not answer now.
    await catalog.register({ node: own.node, address: own.address, service }).catch(() => {})
    const reached = (revision: number) => tables.reached(revision)
    this.#duties = new LeaderDuties({ leadership: this.#leadership, duties: [duty], reached, clock, logger })
    await this.#duties.begin()
  }

  async resign(): Promise<void> {
    await this.#duties?.close()
  }

  async close(): Promise<void> {
    await this.#presence.close()
  }
}

export async function openMember(options: MemberOptions): Promise<{ tables: Tables; member: Member }> {
  let table!: ServerTable
  let election!: ElectionTable
  const tables = await Tables.open(options.store, topics => [(table = new ServerTable(topics)), (election = new ElectionTable(topics))])
  const { host, port } = splitHostPort(options.address)!
  const own = ServerRecord.parse({ id: host, node: host, address: host, grpcTlsPort: port })
  return { tables, member: new Member({ ...options, tables, own, table, election }) }
}
