/**
 * Reports this node's services and checks to a server: after each change, after each reconnect, and periodically. Each report has the full
 * set, and only one is in flight. Changes made meanwhile go into the next report.
 */
import type { Clock, Timer } from '../../../lib/clock.ts'
import { MeshError, messageOf } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import type { Catalog } from '../../state/catalog/catalog.ts'
import { nodeApi, NodeSetReply, NodeSet } from '../../../wire/cluster/node-link.ts'
import type { ServerLink } from './server-link.ts'

export interface ReporterOptions {
  link: ServerLink
  /** A number that increases with each start of this agent. */
  epoch: number
  /** Returns the node's current services and checks. */
  current: () => Omit<NodeSet, 'epoch' | 'sequence'>
  clock: Clock
  logger: Logger
}

/** The longest time that a registration request waits for a server to accept the report. */
const maxWaitMs = 2000
const repeatEveryMs = 60_000
const retryMs = 1000

export class Reporter {
  readonly #options: ReporterOptions
  readonly #waiting = new Set<{ from: number; done: () => void }>()
  #sequence = 0
  /** Sequence number of the last report that a server accepted. */
  #known = 0
  #sending = false
  #wasAccepted = false
  #leastEpoch = 0
  #timer: Timer | undefined
  #closed = false
  #refused: Readonly<Record<string, string>> = {}
  readonly #subscription: { close(): void }

  constructor(options: ReporterOptions) {
    this.#options = options
    this.#subscription = options.link.onChange(() => {
      if (options.link.isUp) this.changed()
    })
  }

  /** Records a change, and sends a report as soon as possible. */
  changed(): void {
    this.#sequence += 1
    void this.#send()
  }

  /** Resolves when a server has the current registrations, or after `maxWaitMs`. In that case they are reported later. */
  async settled(): Promise<void> {
    if (!this.#options.link.isUp || this.#known >= this.#sequence || this.#closed) return
    await new Promise<void>(resolve => {
      const waiting = { from: this.#sequence, done: resolve }
      this.#waiting.add(waiting)
      this.#options.clock.after(maxWaitMs, () => {
        this.#waiting.delete(waiting)
        resolve()
      })
    })
  }

  /** The services and checks that the server refused in its last response: the reason by id. */
  get refused(): Readonly<Record<string, string>> {
    return this.#refused
  }

  close(): void {
    this.#closed = true
    this.#subscription.close()
    this.#timer?.cancel()
    this.#answer(Number.POSITIVE_INFINITY)
  }

  /**
   * Raises this agent's epoch above the one that the server has stored. This is needed if the agent lost its store: it then derives the
   * epoch from its clock, which may have been ahead at an earlier start. An agent process that a newer process has replaced must not call
   * this.
   */
  async #passServersEpoch(): Promise<void> {
    try {
      const answer = await this.#options.link.call(nodeApi.epoch, Buffer.from('{}'))
      this.#leastEpoch = NodeSet.pick({ epoch: true }).parse(JSON.parse(answer.toString('utf8'))).epoch + 1
    } catch {
      // The server refuses this process as a duplicate.
    }
  }

  async #send(): Promise<void> {
    const { link, clock, logger, current } = this.#options
    if (this.#sending || this.#closed || !link.isUp) return
    this.#sending = true
    this.#timer?.cancel()
    let againMs = repeatEveryMs
    try {
      while (this.#known < this.#sequence) {
        const sequence = this.#sequence
        const set: NodeSet = { epoch: Math.max(this.#options.epoch, this.#leastEpoch), sequence, ...current() }
        const reply = NodeSetReply.parse(JSON.parse((await link.call(nodeApi.records, Buffer.from(JSON.stringify(set)))).toString('utf8')))
        this.#known = sequence
        this.#wasAccepted = true
        this.#warnOf(reply)
        this.#answer(sequence)
      }
    } catch (error) {
      againMs = retryMs
      logger.warn({ error: messageOf(error) }, 'the server did not accept the records of this node; trying again')
      if (!this.#wasAccepted && error instanceof MeshError && error.code === 'conflict') await this.#passServersEpoch()
    } finally {
      this.#sending = false
    }
    if (!this.#closed) this.#timer = clock.after(againMs, () => this.changed())
  }

  #answer(sequence: number): void {
    for (const each of this.#waiting) {
      if (each.from > sequence) continue
      this.#waiting.delete(each)
      each.done()
    }
  }

  #warnOf({ refused, denied }: NodeSetReply): void {
    const before = JSON.stringify(this.#refused)
    this.#refused = refused
    if (JSON.stringify(refused) === before || Object.keys(refused).length === 0) return
    this.#options.logger.warn(
      {
        refused,
        ...(denied.length > 0 && {
          next: 'register the service again with a token that has permission; for configuration files, set acl.tokens.config_file_service_registration, or token in the definition',
        }),
      },
      'the server did not accept some services or checks of this node; they are tried again',
    )
  }
}

/** Wraps the catalog of this agent's node, and reports each write to a server. */
export class ReportedCatalog implements Pick<Catalog, 'register' | 'change' | 'deregister'> {
  readonly #catalog: Catalog
  readonly #reporter: () => Reporter | undefined

  constructor(catalog: Catalog, reporter: () => Reporter | undefined) {
    this.#catalog = catalog
    this.#reporter = reporter
  }

  register(...given: Parameters<Catalog['register']>): Promise<void> {
    return this.#then(this.#catalog.register(...given))
  }

  change(...given: Parameters<Catalog['change']>): Promise<void> {
    return this.#then(this.#catalog.change(...given))
  }

  deregister(...given: Parameters<Catalog['deregister']>): Promise<void> {
    return this.#then(this.#catalog.deregister(...given))
  }

  async #then(written: Promise<void>): Promise<void> {
    await written
    this.#reporter()?.changed()
    await this.#reporter()?.settled()
  }
}
