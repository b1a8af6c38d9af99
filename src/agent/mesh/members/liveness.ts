/**
 * Keeps the recorded state of each node in line with its connection: alive, lost, left, or removed after `reconnect_timeout`. The rules in
 * liveness-rules.ts decide the changes, which are written one by one; a write that the store refuses is retried at the next periodic
 * evaluation (a beat). With several servers, each one tracks the nodes that are connected to it, and the leader also tracks the nodes of
 * stopped servers.
 */
import type { Clock, Timer } from '../../../lib/clock.ts'
import { formatDuration } from '../../../lib/duration.ts'
import { messageOf } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import { sleepAware } from '../../lib/sleep-aware-clock.ts'
import { afterRunningFor } from '../../../lib/time/process-pause.ts'
import { actingAs } from '../../lib/actor.ts'
import type { JoinedNode } from './joined-node.ts'
import { LivenessRules, livenessTimes } from './liveness-rules.ts'
import type { Member, MemberTable } from './members.ts'
import type { NodeRecords } from './node-records.ts'
import { aloneView, type ServerView } from './server-view.ts'
import { PeriodicTask } from '../../lib/periodic-task.ts'

export interface LivenessOptions {
  members: MemberTable
  records: Pick<NodeRecords, 'setState' | 'claim' | 'leave' | 'forget'>
  /** The other servers of the cluster. Default: this is a single server. */
  view?: ServerView
  /** Closes the connections of a node that another server has removed. */
  disconnect?: (id: string) => void
  /** Called when another server has stopped, so that its nodes will connect to the remaining ones. */
  serverEnded?: () => void
  /** `reconnect_timeout`. */
  reconnectTimeoutMs?: number
  /** Called after each beat. */
  onBeat?: () => void
  /** True if the caller calls `beat` itself, so that many partitions can share one timer. */
  isDriven?: boolean
  clock: Clock
  logger: Logger
}

const defaultReconnectTimeoutMs = 72 * 3_600_000
/**
 * A node may be connected to this server while its member record names another server. After this many beats, this server records itself
 * there.
 */
const doubtAfterBeats = 3

/** True if this agent process was refused for using a copy of the certificate of a live node. */
function isRefused({ state, refusedProcess }: Member, { process }: JoinedNode): boolean {
  return state === 'alive' && refusedProcess !== undefined && refusedProcess === process
}

interface Connected {
  node: JoinedNode
  /** Pings the agent. Resolves with false if it no longer responds. */
  answers: () => Promise<boolean>
  /** Number of consecutive beats in which the member's record has named another server. */
  elsewhere: number
}

export class Liveness {
  readonly #options: LivenessOptions
  readonly #reconnectTimeoutMs: number
  readonly #rules: LivenessRules
  readonly #clock: Clock
  readonly #view: ServerView
  /** The address from which each node last connected. */
  readonly #addresses = new Map<string, string>()
  /** The newest connection of each node. */
  readonly #connected = new Map<string, Connected>()
  /** Nodes whose state is being written. */
  readonly #busy = new Set<string>()
  /** Timers of stopped nodes, which leave unless they reconnect in time. */
  readonly #leaving = new Map<string, Timer>()
  /** The servers that were alive at the last beat. */
  #living: ReadonlySet<string> = new Set()
  #beatAtMs: number
  readonly #beating: PeriodicTask | undefined
  #closed = false

  constructor(options: LivenessOptions) {
    this.#options = options
    this.#reconnectTimeoutMs = options.reconnectTimeoutMs ?? defaultReconnectTimeoutMs
    this.#rules = new LivenessRules({ reconnectTimeoutMs: this.#reconnectTimeoutMs })
    this.#clock = sleepAware(options.clock)
    this.#view = options.view ?? aloneView
    this.#beatAtMs = this.#clock.monotonicMs()
    if (options.isDriven) return
    this.#beating = new PeriodicTask({ everyMs: livenessTimes.beatMs, clock: options.clock, logger: options.logger }, () => {
      this.beat()
      options.onBeat?.()
    })
  }

  /** Records a new connection of a node. When it ends, call `close` on the result with how long it had been silent. */
  connected(node: JoinedNode, answers = () => Promise.resolve(true)): { close(silentMs?: number): void } {
    const { id, address } = node
    const connection = { node, answers, elsewhere: 0 }
    const before = this.#rules.isConnected(id) ? this.#addresses.get(id) : undefined
    if (before !== undefined && before !== address) {
      const facts = { node: this.#nameOf(id), addresses: [before, address] }
      this.#options.logger.warn(facts, 'a node is connected from two addresses; if this persists, two hosts have copies of one data_dir')
    }
    this.#leaving.get(id)?.cancel()
    this.#addresses.set(id, address)
    this.#rules.connected(id, connection)
    this.#connected.set(id, connection)
    // Write the state before the agent reports its services on this connection, because that report is refused while the node's state is
    // `left`.
    void this.#try(id, () => this.#options.records.setState(id, 'alive', { from: node }))
    return {
      close: silentMs => {
        this.#rules.disconnected(id, connection, silentMs)
        if (this.#connected.get(id) === connection) this.#connected.delete(id)
      },
    }
  }

  /** True if the node is connected to this server or another one, or is itself a live server. */
  isConnected(id: string): boolean {
    if (this.#rules.isConnected(id)) return true
    const member = this.#options.members.get(id)
    if (member?.isServer) return this.#view.living().includes(id)
    return member?.state === 'alive' && this.#view.serverOf(member) === 'other'
  }

  /** True if nothing was heard from the node for ten seconds. After a server start, the node's services may still count as healthy then. */
  isSilent(id: string): boolean {
    const member = this.#options.members.get(id)
    // Check the member record, too: the rules learn only at their next beat that a node has moved to another server.
    return this.#rules.isSilent(id) && (member === undefined || this.#view.serverOf(member) !== 'other')
  }

  /** Returns the address of another agent that connected first with the same node's certificate; undefined if there is none. */
  otherAgentOf(node: JoinedNode): string | undefined {
    const member = this.#options.members.get(node.id)
    return member && isRefused(member, node) ? member.address : undefined
  }

  /** Marks the node as left, and removes its services from the catalog. */
  async left({ id }: Pick<JoinedNode, 'id'>): Promise<void> {
    this.#rules.left(id)
    await this.#options.records.leave(id)
    this.#options.logger.info({ node: this.#nameOf(id) }, 'a node has left')
  }

  /**
   * Handles the shutdown of a node's agent. The node leaves only if the agent is not back in time, because its apps may keep running during
   * an upgrade. A node whose proxies still run stays, as after a crash, because callers would close their connections to it.
   */
  stopped(node: Pick<JoinedNode, 'id'>, hasProxies = false): void {
    // Mark the node as failed, so that DNS and the health endpoints omit its services at once. Sidecars keep calling those that respond.
    this.#rules.left(node.id)
    void this.#try(node.id, () =>
      this.#options.records.setState(node.id, 'failed', { isDue: each => this.#view.serverOf(each) !== 'other' }),
    )
    this.#leaving.get(node.id)?.cancel()
    if (hasProxies) return
    const leave = () => {
      if (!this.isConnected(node.id)) void this.#try(node.id, () => this.left(node))
    }
    this.#leaving.set(node.id, afterRunningFor(this.#options.clock, livenessTimes.restartMs, leave))
  }

  /** Removes a member, whose agent must then join again. With `mayReturn`, the agent's key suffices for that. */
  async forget(id: string, mayReturn = false): Promise<void> {
    this.#rules.left(id)
    this.#addresses.delete(id)
    await this.#options.records.forget(id, mayReturn)
  }

  close(): void {
    this.#beating?.stop()
    this.#closed = true
    for (const each of this.#leaving.values()) each.cancel()
  }

  /** Evaluates the liveness of all nodes. It must run every `livenessTimes.beatMs`. */
  beat(): void {
    const { members, records, disconnect, logger, clock } = this.#options
    // Skip the beat while this server is cut off from the store. The next beat treats the gap as a process pause, which gives nodes a grace
    // period, because they may have moved to other servers.
    if (this.#view.isCutOff) return
    const nowMs = this.#clock.monotonicMs()
    const elapsedMs = nowMs - this.#beatAtMs
    this.#beatAtMs = nowMs
    const living = new Set(this.#view.living())
    if ([...this.#living].some(id => !living.has(id))) {
      this.#rules.serverEnded()
      this.#options.serverEnded?.()
    }
    this.#living = living
    const { alive, lost, forgotten, removed } = this.#rules.beat(elapsedMs, clock.nowMs(), members.values(), this.#view)
    for (const id of removed) disconnect?.(id)
    for (const member of members.values()) {
      if (!this.#view.isFormerSelf(member)) continue
      void this.#once(member.id, async () => {
        await this.forget(member.id)
        logger.info({ node: member.name, id: member.id }, 'removed the record that this server had in a shared store')
      })
    }
    for (const each of this.#connected.values()) this.#compare(each)
    for (const id of alive) void this.#once(id, () => records.setState(id, 'alive', { from: this.#connected.get(id)?.node }))
    for (const id of lost) {
      void this.#once(id, async () => {
        // The node may have reconnected meanwhile, perhaps to another server.
        const isDue = (member: Member) => !this.#rules.isConnected(id) && this.#view.serverOf(member) !== 'other'
        await records.setState(id, 'failed', { isDue })
        if (members.get(id)?.state !== 'failed') return
        logger.warn(
          { node: this.#nameOf(id) },
          'a node is lost: its agent has no connection; its services count as critical until it connects',
        )
      })
    }
    for (const id of forgotten) {
      void this.#once(id, async () => {
        const facts = { node: this.#nameOf(id), after: formatDuration(this.#reconnectTimeoutMs) }
        await actingAs({ operation: 'node expiry' }, () => this.forget(id, true))
        logger.warn(facts, 'a node did not reconnect and was removed; unless it was forced to leave, it can return within a year')
      })
    }
  }

  /**
   * Records this server in the member record of a node that is connected here although the record names another server. That happens after
   * a late call on an old connection, or if two agents use the node's certificate.
   */
  #compare(connection: Connected): void {
    const { members, records, logger } = this.#options
    const { node, answers } = connection
    const member = members.get(node.id)
    const server = member?.state === 'alive' ? this.#view.serverOf(member) : 'own'
    connection.elsewhere = server === 'own' ? 0 : connection.elsewhere + 1
    if (!member || connection.elsewhere < doubtAfterBeats || isRefused(member, node)) return
    connection.elsewhere = 0
    const isCopy = Boolean(member.process && node.process && member.process !== node.process)
    void this.#once(node.id, async () => {
      if (server === 'other' && !(await answers())) return
      await records.claim(node, isCopy ? member.process : undefined)
      if (isCopy)
        logger.warn(
          { node: member.name, id: node.id },
          'refused an agent at another server: it uses the certificate of a node that is connected',
        )
    })
  }

  /** Runs `work`, unless an earlier write for the node is in flight. Skipped work is requested again by the next beat. */
  async #once(id: string, work: () => Promise<void>): Promise<void> {
    if (this.#busy.has(id)) return
    this.#busy.add(id)
    await this.#try(id, work)
    this.#busy.delete(id)
  }

  async #try(id: string, work: () => Promise<void>): Promise<void> {
    try {
      await work()
    } catch (error) {
      if (this.#closed) return
      this.#options.logger.warn({ node: this.#nameOf(id), error: messageOf(error) }, 'writing the state of a node failed; retrying')
    }
  }

  #nameOf(id: string): string {
    return this.#options.members.get(id)?.name ?? id
  }
}
