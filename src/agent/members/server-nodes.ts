/**
 * The nodes of the servers that share a store. Each server keeps its own one a member that is alive; the leading one marks the node of a server that has
 * ended as lost, so that nobody looks for the service `consul` there. A server that is alone has no record of a member.
 */
import { inTime } from '../../lib/time/abort.ts'
import type { Clock, Timer } from '../../lib/clock.ts'
import { messageOf } from '../../lib/errors.ts'
import type { Logger } from '../../lib/log.ts'
import { isSameRecord, unchanged } from '../catalog/commit.ts'
import { keys } from '../catalog/keys.ts'
import type { Tables } from '../catalog/tables.ts'
import type { AutopilotSettings } from '../servers/autopilot.ts'
import type { Servers } from '../servers/servers.ts'
import type { Store } from '../store/store.ts'
import { sharedLeaseMs } from '../store/leader-election.ts'
import { Member, putMember, type MemberTable } from './members.ts'
import type { NodeRecords } from './node-records.ts'

export interface ServerNodesOptions {
  servers: Pick<Servers, 'own' | 'isLeading' | 'isAlive'>
  members: MemberTable
  records: Pick<NodeRecords, 'setState' | 'leave'>
  store: Store
  tables: Pick<Tables, 'reached'>
  /** Whether a lost server leaves once another one took its place. */
  autopilot: { read(): Pick<AutopilotSettings, 'cleanupDeadServers' | 'serverStabilizationTimeMs'> }
  clock: Clock
  logger: Logger
}

const beatMs = 1000
/** A server that was only restarted is back within these beats, and keeps the sessions of programs on its host. Agents of other hosts have as long. */
const lostAfterBeats = 15
const leaveTimeoutMs = 5000
/** The record of a server outlives a crash by its lease. The store ends that a little late, and beats take their time. */
const unnoticedMs = sharedLeaseMs + 2 * beatMs

/** From when on a server that joins takes the place of this lost one. Those that were started together with it do not. */
function replacedFrom({ joinedAt, changedAt }: Member): number {
  const graceMs = lostAfterBeats * beatMs
  const missedAt = changedAt - graceMs
  return Math.min(missedAt, Math.max(missedAt - unnoticedMs, joinedAt + graceMs))
}

export class ServerNodes {
  readonly #options: ServerNodesOptions
  /** For so many beats, a server has had no record of its presence. */
  readonly #absent = new Map<string, number>()
  #working: Promise<void> | undefined
  #timer: Timer | undefined
  #closed = false

  constructor(options: ServerNodesOptions) {
    this.#options = options
  }

  /** Resolves after the first attempt to show the own node. */
  start(): Promise<void> {
    this.#working ??= this.#beat()
      .catch((error: unknown) => {
        if (!this.#closed) this.#options.logger.warn({ error: messageOf(error) }, 'writing the state of a server failed; retrying')
      })
      .finally(() => {
        this.#working = undefined
        if (!this.#closed) this.#timer = this.#options.clock.after(beatMs, () => void this.start())
      })
    return this.#working
  }

  /** This server is stopped for good: takes its node out of the catalog with all that runs on it. `agent` registers that, and is closed first. */
  async leave(agent: { close(): Promise<void> }): Promise<void> {
    const { servers, records, clock, logger } = this.#options
    this.close()
    const left = (async () => {
      await agent.close()
      await this.#working
      await records.leave(servers.own.id)
    })()
    await inTime(clock, leaveTimeoutMs, left, () => new Error('the store does not answer')).catch((error: unknown) =>
      logger.warn({ error: messageOf(error) }, 'failed to notify the other servers that this one is leaving; they will mark it as failed'),
    )
  }

  close(): void {
    this.#closed = true
    this.#timer?.cancel()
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

  /** Lost servers leave when one that came after them has been there for a while. */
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
    // Also after the others took it for lost, because it was cut off from the store.
    await records.setState(id, 'alive')
  }
}
