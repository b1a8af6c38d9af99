/**
 * The servers that share the store of one cluster. Each keeps a record with a lease, which ends with its process. The election of `store/leader-election.ts`
 * names the one that leads: it does what only one of them may do at a time.
 */
import * as z from 'zod'
import { keys } from '../catalog/keys.ts'
import { RecordTable } from '../catalog/record-table.ts'
import type { Change } from '../catalog/records.ts'
import type { PrivateTable } from '../catalog/tables.ts'
import type { Reading, Topics } from '../catalog/topics.ts'

/** What a server says of itself to the others. */
export const ServerRecord = z.object({
  /** The id of its node. */
  id: z.string(),
  /** Of its data directory. */
  data: z.string().default(''),
  /** The name of its node. */
  node: z.string(),
  /** Where other hosts of the cluster reach it. */
  address: z.string(),
  wanAddress: z.string().default(''),
  /** 0: not served. */
  grpcTlsPort: z.number().int().default(0),
  /** The port for agents of other hosts, and for other servers; 0 before it is open. */
  nodePort: z.number().int().default(0),
  version: z.string().default(''),
  /** The newest format of stored data that it reads. */
  dataFormat: z.number().int().default(0),
  meta: z.record(z.string(), z.string()).default({}),
  /** Wall-clock ms. */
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
    // A record that this version cannot read is that of no server which it could ask.
    this.#records.apply(parsed.success ? { ...change, value: parsed.data } : { ...change, value: undefined })
  }

  clear(): void {
    this.#records.clear()
  }

  /** By id. */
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
