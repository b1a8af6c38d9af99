/**
 * The member records of the servers that share a store. Each server keeps its own record alive. The leader marks the node of a stopped
 * server as lost, so that clients do not look for the service `consul` there. A single server has no member record.
 */
import { inTime } from '../../../lib/time/abort.ts'
import type { Clock } from '../../../lib/clock.ts'
import { messageOf } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import { isSameRecord, unchanged } from '../../state/catalog/commit.ts'
import { keys } from '../../state/catalog/keys.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import type { AutopilotSettings } from '../../nodes/servers/autopilot.ts'
import type { Servers } from '../../nodes/servers/servers.ts'
import type { Store } from '../../state/store/store.ts'
import { sharedLeaseMs } from '../../state/store/leader-election.ts'
import { PeriodicTask } from '../../lib/periodic-task.ts'
import { Member, putMember, type MemberTable } from './members.ts'
import type { NodeRecords } from './node-records.ts'

export interface ServerNodesOptions {
  servers: Pick<Servers, 'own' | 'isLeading' | 'isAlive'>
  members: MemberTable
  records: Pick<NodeRecords, 'setState' | 'leave'>
  store: Store
  tables: Pick<Tables, 'reached'>
  /** The settings that decide whether a lost server leaves once another one has replaced it. */
  autopilot: { read(): Pick<AutopilotSettings, 'cleanupDeadServers' | 'serverStabilizationTimeMs'> }
  clock: Clock
  logger: Logger
}

const beatMs = 1000
/**
 * Number of beats (periodic checks) until a missing server counts as lost. A restart fits into this time, so the sessions of the server's
 * node survive it. Client agents get the same time to restart.
 */
const lostAfterBeats = 15
const leaveTimeoutMs = 5000
/** How long a crash can go unnoticed: the server's record lasts until its lease expires, plus delays of the store and of the beats. */
const unnoticedMs = sharedLeaseMs + 2 * beatMs

/**
 * A server that joins after the returned time counts as the replacement of this lost server. Servers that started together with the lost
 * one do not count.
 */
function replacedFrom({ joinedAt, changedAt }: Member): number {
  const graceMs = lostAfterBeats * beatMs
  const missedAt = changedAt - graceMs
  return Math.min(missedAt, Math.max(missedAt - unnoticedMs, joinedAt + graceMs))
}

export class ServerNodes {
  readonly #options: ServerNodesOptions
  /** For each server, the number of consecutive beats in which its presence record was missing. */
  readonly #absent = new Map<string, number>()
  #task: PeriodicTask | undefined

  constructor(options: ServerNodesOptions) {
    this.#options = options
  }

  /** Starts the beats. Resolves after the first attempt to write this server's own member record. */
  start(): Promise<void> {
    const { clock, logger } = this.#options
    const failure = { level: 'warn', message: 'writing the state of a server failed; retrying' } as const
    this.#task ??= new PeriodicTask({ everyMs: beatMs, firstMs: 'now', failure, clock, logger }, () => this.#beat())
    return this.#task.latestRun
  }

  /**
   * Removes this server's node, with its services and checks, from the catalog when the server stops for good. Closes `agent` first, which
   * would register them again.
   */
  async leave(agent: { close(): Promise<void> }): Promise<void> {
    const { servers, records, clock, logger } = this.#options
    this.close()
    const left = (async () => {
      await agent.close()
      await this.#task?.close()
      await records.leave(servers.own.id)
    })()
    await inTime(clock, leaveTimeoutMs, left, () => new Error('the store does not answer')).catch((error: unknown) =>
      logger.warn({ error: messageOf(error) }, 'failed to notify the other servers that this one is leaving; they will mark it as failed'),
    )
  }

  close(): void {
    this.#task?.stop()
  }

  async #beat(): Promise<void> {
    await this.#showOwn()
    const { servers, members, records, logger } = this.#options
    if (servers.isLeading) await this.#replaceLost()
    for (const { id, name, state, isServer } of members.values()) {
      if (!isServer || state !== 'alive' || servers.isAlive(id)) {
        this.#absent.delete(id)
        continue
      }
      const beats = (this.#absent.get(id) ?? 0) + 1
      this.#absent.set(id, beats)
      if (beats < lostAfterBeats || !servers.isLeading) continue
      await records.setState(id, 'failed', { isDue: () => !servers.isAlive(id) })
      logger.warn({ server: name }, 'a server is lost; its services count as critical until it is back')
    }
  }

  /** Makes a lost server leave once a server that joined after it has been stable for `serverStabilizationTimeMs`. */
  async #replaceLost(): Promise<void> {
    const { servers, members, records, autopilot, clock, logger } = this.#options
    const { cleanupDeadServers, serverStabilizationTimeMs } = autopilot.read()
    const all = [...members.values()].filter(each => each.isServer)
    const lost = all.filter(({ id, state }) => state === 'failed' && !servers.isAlive(id))
    if (!cleanupDeadServers || lost.length === 0) return
    const stable = all.filter(({ id, joinedAt }) => servers.isAlive(id) && clock.nowMs() - joinedAt >= serverStabilizationTimeMs)
    for (const member of lost) {
      const { id, name } = member
      const successor = stable.find(({ joinedAt }) => joinedAt > replacedFrom(member))
      if (!successor) continue
      await records.leave(id)
      logger.info({ server: name, successor: successor.name }, 'a lost server was replaced, and left the cluster')
    }
  }

  async #showOwn(): Promise<void> {
    const { servers, members, records, store, tables, clock } = this.#options
    const { id, node: name, address, version } = servers.own
    const current = members.get(id)
    const nowMs = clock.nowMs()
    const next = { ...(current ?? Member.parse({ id, joinedAt: nowMs, changedAt: nowMs })), name, address, version, isServer: true }
    if (!isSameRecord(current, next)) {
      const { revision } = await store.txn({
        compare: [unchanged(keys.member(id), current)],
        ops: [...putMember(next, current), { op: 'delete', key: keys.removedNode(id) }],
      })
      await tables.reached(revision)
    }
    // This also recovers from being marked as lost while this server was cut off from the store.
    await records.setState(id, 'alive')
  }
}
