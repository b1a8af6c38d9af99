/**
 * The servers that share the store of one cluster. Each has a record with a lease, which expires after its process has exited.
 * `store/leader-election.ts` elects the leader, which does the work that only one server may do at a time.
 */
import * as z from 'zod'
import { keys } from '../../state/catalog/keys.ts'
import { RecordTable } from '../../state/catalog/tables/record-table.ts'
import type { Change } from '../../state/catalog/records.ts'
import type { PrivateTable } from '../../state/catalog/tables/tables.ts'
import type { Reading, Topics } from '../../state/catalog/tables/topics.ts'

/** The record that a server publishes about itself. */
export const ServerRecord = z.object({
  /** The id of the server's node. */
  id: z.string(),
  /** The id of the server's data directory. */
  data: z.string().default(''),
  /** The name of the server's node. */
  node: z.string(),
  /** The address at which other hosts of the cluster reach the server. */
  address: z.string(),
  wanAddress: z.string().default(''),
  /** The gRPC port with TLS; 0 if it is off. */
  grpcTlsPort: z.number().int().default(0),
  /** The port for agents of other hosts, and for other servers; 0 before it is open. */
  nodePort: z.number().int().default(0),
  version: z.string().default(''),
  /** The newest data format that the server can read. */
  dataFormat: z.number().int().default(0),
  meta: z.record(z.string(), z.string()).default({}),
  /** The webhooks whose URLs the server has: `notify` and `heartbeat`. */
  hooks: z.array(z.string()).default([]),
  /** When the server started, in wall-clock ms. */
  startedAt: z.number().default(0),
  createIndex: z.number().default(0),
  modifyIndex: z.number().default(0),
})
export type ServerRecord = z.infer<typeof ServerRecord>

/** The topic of all servers, and of the election. */
export const serversTopic = 'server'

export class ServerTable implements PrivateTable {
  readonly prefix = keys.server('')
  readonly #records: RecordTable<ServerRecord>

  constructor(topics: Topics) {
    this.#records = new RecordTable(topics, serversTopic)
  }

  apply(change: Change): void {
    const parsed = ServerRecord.safeParse(change.value)
    // Treat a record that this version cannot parse as deleted: without its address, that server cannot be contacted anyway.
    this.#records.apply(parsed.success ? { ...change, value: parsed.data } : { ...change, value: undefined })
  }

  clear(): void {
    this.#records.clear()
  }

  /** Returns all servers, sorted by id. */
  list(): Reading<ServerRecord[]> {
    return this.#records.list()
  }

  get(id: string): ServerRecord | undefined {
    return this.#records.get(id).value
  }
}

export class ElectionTable implements PrivateTable {
  readonly prefix = keys.leader()
  readonly #topics: Topics
  /** The id of the elected server; undefined while there is none. */
  leader: string | undefined

  constructor(topics: Topics) {
    this.#topics = topics
  }

  apply({ value }: Change): void {
    this.leader = z.object({ server: z.string() }).safeParse(value).data?.server
    this.#topics.touch(serversTopic)
  }

  clear(): void {
    this.leader = undefined
  }
}
