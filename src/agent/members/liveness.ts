/**
 * Keeps what the cluster says of its nodes equal to what the server hears of them: alive, lost, left, or forgotten after `reconnect_timeout`. What is
 * due is decided by the rules in liveness-rules.ts, and written one by one; what the store refuses is tried again with the next beat. Of several servers,
 * each judges the nodes that are connected to it, and the leading one also those of servers that have ended.
 */
import type { Clock, Timer } from '../../lib/clock.ts'
import { formatDuration } from '../../lib/duration.ts'
import { messageOf } from '../../lib/errors.ts'
import type { Logger } from '../../lib/log.ts'
import { sleepAware } from '../lib/sleep-aware-clock.ts'
import { afterRunningFor } from '../../lib/time/process-pause.ts'
import { actingAs } from '../audit/actor.ts'
import type { JoinedNode } from './joined-node.ts'
import { LivenessRules, livenessTimes } from './liveness-rules.ts'
import type { Member, MemberTable } from './members.ts'
import type { NodeRecords } from './node-records.ts'
import { aloneView, type ServerView } from './server-view.ts'

export interface LivenessOptions {
  members: MemberTable
  records: Pick<NodeRecords, 'setState' | 'claim' | 'leave' | 'forget'>
  /** Default: this server is alone. */
  view?: ServerView
  /** Ends the connections of a node that another server has removed. */
  disconnect?: (id: string) => void
  /** Another server has ended, whose nodes connect to the others. */
  serverEnded?: () => void
  /** `reconnect_timeout`. */
  reconnectTimeoutMs?: number
  /** Called after each beat. */
  onBeat?: () => void
  /** The caller calls `beat`, so that many partitions need one timer. */
  isDriven?: boolean
  clock: Clock
  logger: Logger
}

const defaultReconnectTimeoutMs = 72 * 3_600_000
/** After so many beats, a server doubts that a node has gone to another one: its connection to this one is still open. */
const doubtAfterBeats = 3

/** The agent uses a copy of the certificate of a node that is connected to some server. */
function isRefused({ state, refusedProcess }: Member, { process }: JoinedNode): boolean {
  return state === 'alive' && refusedProcess !== undefined && refusedProcess === process
}

interface Connected {
  node: JoinedNode
  /** False if the agent does not answer any more. */
  answers: () => Promise<boolean>
  /** For so many beats, the member's record names another server. */
  elsewhere: number
}

export class Liveness {
  readonly #options: LivenessOptions
  readonly #reconnectTimeoutMs: number
  readonly #rules: LivenessRules
  readonly #clock: Clock
  readonly #view: ServerView
  /** From where each node connected last. */
  readonly #addresses = new Map<string, string>()
  /** The newest connection of each node. */
  readonly #connected = new Map<string, Connected>()
  /** Nodes whose state is being written. */
  readonly #busy = new Set<string>()
  /** Nodes that leave unless they connect. */
  readonly #leaving = new Map<string, Timer>()
  /** The servers that lived at the last beat. */
  #living: ReadonlySet<string> = new Set()
  #beatAtMs: number
  #timer: Timer | undefined
  #closed = false

  constructor(options: LivenessOptions) {
    this.#options = options
    this.#reconnectTimeoutMs = options.reconnectTimeoutMs ?? defaultReconnectTimeoutMs
    this.#rules = new LivenessRules({ reconnectTimeoutMs: this.#reconnectTimeoutMs })
    this.#clock = sleepAware(options.clock)
    this.#view = options.view ?? aloneView
    this.#beatAtMs = this.#clock.monotonicMs()
    if (!options.isDriven) this.#beatLater()
  }

  /** Close what it returns when the connection ends, and say for how long nothing was heard on it. */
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
    // Written before the reports of this connection: a node that has left is not taken back by a report.
    void this.#try(id, () => this.#options.records.setState(id, 'alive', { from: node }))
    return {
      close: silentMs => {
        this.#rules.disconnected(id, connection, silentMs)
        if (this.#connected.get(id) === connection) this.#connected.delete(id)
      },
    }
  }

  /** The node is connected to this server, or to another one; or it is a server that lives. */
  isConnected(id: string): boolean {
    if (this.#rules.isConnected(id)) return true
    const member = this.#options.members.get(id)
    if (member?.isServer) return this.#view.living().includes(id)
    return member?.state === 'alive' && this.#view.serverOf(member) === 'other'
  }

  /** Nothing was heard of the node for ten seconds. After a start of the server, its services may count as healthy for longer. */
  isSilent(id: string): boolean {
    const member = this.#options.members.get(id)
    // The rules notice with their next beat that a node has gone to another server.
    return this.#rules.isSilent(id) && (member === undefined || this.#view.serverOf(member) !== 'other')
  }

  /** The address of another agent that uses the certificate of the same node, and came first; undefined if there is none. */
  otherAgentOf(node: JoinedNode): string | undefined {
    const member = this.#options.members.get(node.id)
    return member && isRefused(member, node) ? member.address : undefined
  }

  /** The node leaves, and its services with it. */
  async left({ id }: Pick<JoinedNode, 'id'>): Promise<void> {
    this.#rules.left(id)
    await this.#options.records.leave(id)
    this.#options.logger.info({ node: this.#nameOf(id) }, 'a node has left')
  }

  /** Its agent was stopped. It leaves if it is not back in time: its apps may run on while the agent is replaced by another version. */
  stopped(node: Pick<JoinedNode, 'id'>): void {
    // DNS and the health endpoints leave its services out at once. Sidecars go on calling those that answer.
    this.#rules.left(node.id)
    void this.#try(node.id, () =>
      this.#options.records.setState(node.id, 'failed', { isDue: each => this.#view.serverOf(each) !== 'other' }),
    )
    this.#leaving.get(node.id)?.cancel()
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
    this.#timer?.cancel()
    this.#closed = true
    for (const each of this.#leaving.values()) each.cancel()
  }

  #beatLater(): void {
    this.#timer = this.#options.clock.after(livenessTimes.beatMs, () => {
      this.#beatLater()
      this.beat()
      this.#options.onBeat?.()
    })
  }

  /** Judges the nodes; due every `livenessTimes.beatMs`. */
  beat(): void {
    const { members, records, disconnect, logger, clock } = this.#options
    // The next beat takes the time for a pause: nodes may have gone to other servers.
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
        // Meanwhile it may have connected, perhaps to another server.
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

  /** The record of a connected node may name another server: after a late call on a former connection, or because two agents use its certificate. */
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

  /** Nothing while an earlier write of the node is under way: the next beat asks for it again. */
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
