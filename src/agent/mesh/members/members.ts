/**
 * The nodes whose agents joined this cluster. A member is identified by the id in its certificate; its name may change. The catalog has the
 * node's services and checks. The member record has the rest: the key that it joined with, the position of its agent's last report of
 * services and checks, and whether it is connected.
 */
import * as z from 'zod'
import { nameKey } from '../../../mesh/names/service-name.ts'
import { isSameRecord, putRecord } from '../../state/catalog/commit.ts'
import { keys } from '../../state/catalog/keys.ts'
import { RecordTable } from '../../state/catalog/tables/record-table.ts'
import type { Change } from '../../state/catalog/records.ts'
import type { PrivateTable } from '../../state/catalog/tables/tables.ts'
import type { Reading, Topics } from '../../state/catalog/tables/topics.ts'
import type { Op } from '../../state/store/store.ts'

export const memberStates = ['alive', 'left', 'failed'] as const
export type MemberState = (typeof memberStates)[number]

export const Member = z.object({
  id: z.string(),
  /** Empty until the node has a name. */
  name: z.string().default(''),
  /** The only name that the node may have, if the credential that admitted it was limited to that name; empty for any. */
  onlyName: z.string().default(''),
  /** SHA-256 of the public key in its certificate, in hex. */
  keyDigest: z.string().default(''),
  /** The id of the join token that admitted it. */
  joinToken: z.string().optional(),
  /** The accessor of the ACL token that admitted it. */
  joinAccessorId: z.string().optional(),
  /** When the node joined, in wall-clock ms. */
  joinedAt: z.number().default(0),
  /** Epoch and sequence number of the last report (`NodeSet`) that was written to the catalog; 0 before the first. */
  epoch: z.number().default(0),
  sequence: z.number().default(0),
  /** A node starts as `alive` when it is admitted, and becomes `failed` if its agent does not connect. */
  state: z.enum(memberStates).default('alive'),
  /** When the node entered this state, in wall-clock ms. */
  changedAt: z.number().default(0),
  /** The node's advertised address and its version. They are stored here because the catalog drops a node that leaves. */
  address: z.string().default(''),
  version: z.string().default(''),
  /** The id of the server that the agent is, or was last, connected to. Set only if several servers share the store. */
  server: z.string().optional(),
  /** An id of the agent's process, with which the servers of a shared store detect duplicate agents. */
  process: z.string().optional(),
  /** The id of another process that uses a copy of the certificate. That process is refused while the node is alive. */
  refusedProcess: z.string().optional(),
  /** True for the node of a server, which has no node certificate. */
  isServer: z.boolean().optional(),
  /** For a node that has left: the services whose sidecars ran when it was last heard. They may still run, with their last rules. */
  leftSidecars: z.array(z.string()).optional(),
  /** The ACL tokens that the agent stores for its services and checks. */
  accessorIds: z.array(z.string()).optional(),
  /** The digest of the CA roots that the agent last confirmed. */
  roots: z.string().optional(),
  /** True after `force-leave`. The node can then no longer rejoin with its key once `reconnect_timeout` is over. */
  isForcedOut: z.boolean().optional(),
  /** The node was removed after `reconnect_timeout`. It can rejoin with its key for `absenceLimitMs` after `changedAt`. */
  isAbsent: z.boolean().optional(),
  createIndex: z.number().default(0),
  modifyIndex: z.number().default(0),
})
export type Member = z.infer<typeof Member>

/** The topic of all members. */
export const membersTopic = 'member'

export class MemberTable implements PrivateTable {
  readonly prefix = keys.member('')
  readonly #records: RecordTable<Member>
  /** Ids by lower-case name. A node that joined again after a loss has another id, so a name may have several. */
  readonly #byName = new Map<string, Set<string>>()
  /** Members that were removed after `reconnect_timeout` (`isAbsent`), by id. Only `absent` and `absentNodes` return them. */
  readonly #absent = new Map<string, Member>()

  constructor(topics: Topics) {
    this.#records = new RecordTable(topics, membersTopic)
  }

  /** Called by the catalog's tables with each change of the store. */
  apply(change: Change): void {
    const id = change.path[0]!
    const before = this.get(id)
    if (before) this.#unname(before)
    const value = change.value === undefined ? undefined : repaired(id, change.value)
    if (value?.isAbsent) this.#absent.set(id, { ...value, createIndex: change.createIndex, modifyIndex: change.modifyIndex })
    else this.#absent.delete(id)
    this.#records.apply({ ...change, value: value?.isAbsent ? undefined : value })
    const after = this.get(id)
    if (!after) return
    const key = nameKey(after.name)
    const ids = this.#byName.get(key)
    if (ids) ids.add(id)
    else this.#byName.set(key, new Set([id]))
  }

  clear(): void {
    this.#records.clear()
    this.#byName.clear()
    this.#absent.clear()
  }

  get(id: string): Member | undefined {
    return this.#records.get(id).value
  }

  absent(id: string): Member | undefined {
    return this.#absent.get(id)
  }

  /** Returns the former members that may rejoin with their key, including those whose time for that is over. */
  absentNodes(): Member[] {
    return [...this.#absent.values()]
  }

  /** Returns all members, sorted by id. */
  list(): Reading<Member[]> {
    return this.#records.list()
  }

  /** Returns all members unsorted, for callers that iterate often. */
  values(): Iterable<Member> {
    return this.#records.values()
  }

  /** Returns the members with this name, ignoring case: live ones first, then the newest. */
  named(name: string): Member[] {
    const ids = this.#byName.get(nameKey(name)) ?? []
    const isAlive = ({ state }: Member) => Number(state === 'alive')
    return [...ids].map(id => this.get(id)!).sort((a, b) => isAlive(b) - isAlive(a) || b.joinedAt - a.joinedAt)
  }

  /** Returns the member that joined with this key. This scans all members, so use it only for admissions. */
  withKey(keyDigest: string): Member | undefined {
    return keyDigest === '' ? undefined : this.#records.find(each => each.keyDigest === keyDigest)
  }

  #unname({ id, name }: Member): void {
    const ids = this.#byName.get(nameKey(name))
    ids?.delete(id)
    if (ids?.size === 0) this.#byName.delete(nameKey(name))
  }
}

/** Returns the write that stores a member, or none if it is unchanged. */
export function putMember(next: Member, current?: Member): Op[] {
  return isSameRecord(current, next) ? [] : [putRecord(keys.member(next.id), next)]
}

/** Replaces an unreadable record by that of a failed node, so that the others can be loaded. It has no key, so no agent can rejoin with it. */
function repaired(id: string, value: unknown): Member {
  const parsed = Member.safeParse(value)
  return { ...(parsed.success ? parsed.data : Member.parse({ id, state: 'failed' })), id }
}
