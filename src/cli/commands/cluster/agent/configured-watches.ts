/**
 * Runs the `watches` of an agent's configuration. Each watch passes its data to a program or an HTTP endpoint, at the start and after each
 * change. If a handler fails, the failure is logged and the watch continues.
 */
import { request as httpRequest } from 'node:http'
import { request as httpsRequest } from 'node:https'
import * as z from 'zod'
import { flagsFor } from '../../../../api-client/settings.ts'
import { abortAfter } from '../../../../lib/time/abort.ts'
import type { AgentAddress } from '../../../../lib/net/agent-address.ts'
import { httpAgent } from '../../../../lib/dial/http-agent.ts'
import { messageOf, MeshError } from '../../../../lib/errors.ts'
import type { Logger } from '../../../../lib/log.ts'
import { decode, duration } from '../../../../lib/shape.ts'
import { Child } from '../../../process/child.ts'
import { AgentClient } from '../../../../api-client/client.ts'
import type { CliContext } from '../../../context.ts'
import { watchView, viewOf, type View } from '../../../watch-view.ts'

const texts = z.union([z.string(), z.array(z.string())])
const HttpHandler = z.object({
  path: z.string().regex(/^https?:\/\//, 'must be an http or https URL'),
  method: z.string().default('POST'),
  header: z.record(z.string(), z.array(z.string())).default({}),
  timeoutMs: duration('timeout').default(10_000),
  tlsSkipVerify: z.boolean().default(false),
})
const WatchDefinition = z.object({
  type: z.string(),
  key: z.string().optional(),
  prefix: z.string().optional(),
  service: z.string().optional(),
  tag: texts.optional(),
  passingonly: z.boolean().optional(),
  state: z.string().optional(),
  name: z.string().optional(),
  peer: z.string().optional(),
  filter: z.string().optional(),
  datacenter: z.string().optional(),
  token: z.string().optional(),
  stale: z.boolean().optional(),
  handlerType: z.enum(['script', 'http']).optional(),
  /** A shell command. */
  handler: z.string().optional(),
  args: z.array(z.string()).optional(),
  httpHandlerConfig: HttpHandler.optional(),
})
type WatchDefinition = z.infer<typeof WatchDefinition>

interface Watch {
  definition: WatchDefinition
  view: View
}

/** Parses the watches; throws an error that names the invalid ones. */
export function readWatches(given: readonly Record<string, unknown>[]): Watch[] {
  return given.map((input, i) => {
    const refuse = (why: string) => new MeshError('invalid', `watches[${i}]: ${why}`)
    const decoded = decode(WatchDefinition, input, { blocks: true })
    if (!decoded.ok) throw refuse(decoded.issues.map(({ path, message }) => `${path}: ${message}`).join('; '))
    const { tag, handlerType, handler, args, httpHandlerConfig, ...rest } = decoded.value
    const isHttp = handlerType === 'http' || (handlerType === undefined && httpHandlerConfig !== undefined)
    if (isHttp && !httpHandlerConfig) throw refuse('a handler of type http needs http_handler_config with its path')
    if (!isHttp && !handler && !args?.length) throw refuse('name a program in args, or an http_handler_config')
    try {
      const view = viewOf({ ...rest, ...(tag !== undefined && { tag: [tag].flat() }) })
      return { definition: decoded.value, view }
    } catch (error) {
      throw refuse(messageOf(error))
    }
  })
}

export class ConfiguredWatches {
  readonly #logger: Logger
  readonly #context: CliContext
  /** The running watches, keyed by their definition as JSON. */
  readonly #running = new Map<string, { ending: AbortController; ended: Promise<void> }>()

  constructor(logger: Logger, context: CliContext) {
    this.#logger = logger
    this.#context = context
  }

  /** Starts new watches and stops removed ones. */
  apply(given: readonly Record<string, unknown>[], address: AgentAddress): void {
    const wanted = new Map(readWatches(given).map((watch, i) => [JSON.stringify(given[i]), watch]))
    for (const [key, { ending }] of this.#running) if (!wanted.has(key)) ending.abort()
    if (wanted.size > 0 && address.url === '') {
      this.#logger.warn('watches are not running: they need the HTTP API, which is disabled; set ports.http')
      return
    }
    for (const [key, watch] of wanted) {
      if (this.#running.get(key)?.ending.signal.aborted === false) continue
      const ending = new AbortController()
      const ended = this.#run(watch, address, ending.signal).catch((error: unknown) => {
        this.#logger.error(
          { watch: watch.definition.type, error: messageOf(error) },
          'watch stopped by an error; correct its definition and reload',
        )
      })
      this.#running.set(key, { ending, ended })
    }
  }

  async close(): Promise<void> {
    for (const { ending } of this.#running.values()) ending.abort()
    await Promise.all([...this.#running.values()].map(each => each.ended))
  }

  async #run({ definition, view }: Watch, address: AgentAddress, signal: AbortSignal): Promise<void> {
    const { type, filter, token, datacenter, stale } = definition
    const facts = { watch: type, path: view.path }
    const flags = { token, datacenter, stale }
    const given = { ...flagsFor(address), ...Object.fromEntries(Object.entries(flags).filter(([, value]) => value !== undefined)) }
    // Ignore the environment: a token or CA set there is meant for commands, not for the agent's watches.
    const client = new AgentClient(given, { ...this.#context, env: {} })
    await watchView({
      client,
      view,
      filter,
      signal,
      // Skip past events: servers keep them while this agent restarts, and their handlers must not run twice.
      skipsPast: true,
      handle: async (text, index) => {
        const problem = await this.#handle(definition, text, index, signal).catch((error: unknown) => messageOf(error))
        if (problem !== undefined && !signal.aborted) this.#logger.warn({ ...facts, error: problem }, 'watch handler failed')
      },
      failed: (error, retryMs) => this.#logger.warn({ ...facts, error, retryMs }, 'watch cannot read the API; retrying'),
    })
  }

  /** Runs the handler. Returns a description of its failure, or undefined on success. */
  async #handle(definition: WatchDefinition, text: string, index: string, signal: AbortSignal): Promise<string | undefined> {
    const { args, handler, httpHandlerConfig } = definition
    if (!args?.length && !handler) return send(httpHandlerConfig!, text, index, signal)
    const options = { shell: !args?.length, env: { CONSUL_INDEX: index }, stdin: { text: `${text}\n` } }
    const child = new Child(args?.length ? args : [handler!], options, this.#context)
    const stop = () => void child.stop()
    signal.addEventListener('abort', stop, { once: true })
    const { problem } = await child.exited
    signal.removeEventListener('abort', stop)
    return problem
  }
}

function send(config: z.infer<typeof HttpHandler>, text: string, index: string, signal: AbortSignal): Promise<string | undefined> {
  const { path, method, header, timeoutMs, tlsSkipVerify } = config
  return new Promise(resolve => {
    const request = path.startsWith('https:') ? httpsRequest : httpRequest
    const headers = { 'Content-Type': 'application/json', 'Content-Length': Buffer.byteLength(text), ...header, 'X-Consul-Index': index }
    const ends = abortAfter(signal, timeoutMs)
    const sent = request(
      path,
      { method, headers, signal: ends, agent: httpAgent(path.startsWith('https:')), rejectUnauthorized: !tlsSkipVerify },
      answer => {
        answer.resume()
        const { statusCode = 0 } = answer
        answer.once('close', () => resolve(statusCode >= 200 && statusCode < 300 ? undefined : `${path} answered ${statusCode}`))
      },
    )
    sent.once('error', error => resolve(`${path}: ${ends.aborted && !signal.aborted ? `no answer in ${timeoutMs} ms` : error.message}`))
    sent.end(text)
  })
}
