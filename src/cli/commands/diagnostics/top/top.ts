/** `isthmus top` shows the traffic and the problems of the mesh. It updates live in a terminal, and prints once to a pipe. */
import { setMaxListeners } from 'node:events'
import { setTimeout as delay } from 'node:timers/promises'
import { ReadStream, type WriteStream } from 'node:tty'
import { Option, type Command } from 'commander'
import type { AgentClient } from '../../../../api-client/client.ts'
import { doing } from '../../../../api-client/errors.ts'
import { abortAfter } from '../../../../lib/time/abort.ts'
import { messageOf } from '../../../../lib/errors.ts'
import { isObject } from '../../../../lib/shape.ts'
import { withCommands } from '../../../../lib/text/advice.ts'
import { visible } from '../../../../lib/text/escaped-text.ts'
import { UserError } from '../../../../lib/user-error.ts'
import { TrafficSummary } from '../../../../mesh/diagnostics/traffic-summary.ts'
import { agentCommand, checkFormat, durationMs, say, wholeNumber, withFormat, type AgentCall } from '../../../command.ts'
import type { CliContext } from '../../../context.ts'
import { interruption } from '../../../process/interruption.ts'
import { sortOrders, topLines, type SortOrder } from './top-lines.ts'
import { TopScreen } from './top-screen.ts'
import { withFlags } from '../../../with-flags.ts'

interface Flags {
  once?: boolean
  interval?: number
  limit: number
  sort: SortOrder
  format: string
}

/** The interval must stay below 30 s, because a server stops collecting proxy reports 30 s after the last request for a summary. */
const intervalMs = { least: 500, usual: 1000, most: 20_000 } as const
const answerMs = 10_000
const completeMs = 120_000

export function registerTop(program: Command, context: CliContext): void {
  const command = agentCommand<Flags>(program, 'top', 'Show the rates, errors, latency and problems of the mesh', context, async call => {
    const { once, format, interval = intervalMs.usual } = call.flags
    if (interval < intervalMs.least || interval > intervalMs.most) throw new UserError('--interval must be between 500ms and 20s')
    const isLive = checkFormat(format) === 'pretty' && !once && context.env['TERM'] !== 'dumb'
    await (isLive && context.terminal ? showLive(call, context.terminal, interval) : printOnce(call))
  })
  withFormat(command)
    .argument('[service...]', 'only these services, with each of their proxies')
    .option('--once', 'print one table and exit; the default for pipes and for JSON')
    .option('--interval <duration>', 'time between updates, from 500ms to 20s (default: 1s)', durationMs)
    .option('--limit <rows>', 'maximum number of services to fetch: those with problems, then the busiest', wholeNumber, 200)
    .addOption(new Option('--sort <order>', 'order of the services in the table').choices(sortOrders).default('problems'))
}

/** A monitor that runs `check` must learn soon that the agent hangs. */
const idleTimeoutMs = 20_000

type Query = { name?: string[]; limit: number; causes?: 'true' }

/** Polls the summary until all proxies have begun to report, or until `waitMs` has passed. */
export async function completeSummary(client: AgentClient, query: Query, waitMs = completeMs): ReturnType<typeof ask> {
  const untilMs = performance.now() + waitMs
  let answer = await ask(client, query)
  while (!answer.summary.complete && performance.now() < untilMs) answer = await delay(250).then(() => ask(client, query))
  return answer
}

async function printOnce({ client, flags, args, context, sameAgent }: AgentCall<Flags>): Promise<void> {
  const answer = await completeSummary(client, { name: args, limit: flags.limit })
  for (const each of answer.summary.problems) each.advice = withFlags(withCommands(each.advice, each.commands), { sameAgent })
  // `visible` escapes control characters in JSON syntax, so the output remains valid JSON.
  const lines =
    flags.format === 'json'
      ? JSON.stringify(answer.json, undefined, 2).split('\n').map(visible)
      : topLines(answer.summary, { sort: flags.sort, width: Infinity, maxProblems: Infinity }).map(({ text }) => text)
  say(context, lines.join('\n'))
}

/** Only a failure of the first request ends the command. Later failures are shown on the screen and retried. */
async function showLive(call: AgentCall<Flags>, output: WriteStream, everyMs: number): Promise<void> {
  const { stdin, env } = call.context
  const query = { name: call.args, limit: call.flags.limit }
  const { summary } = await ask(call.client, query)
  const quit = new AbortController()
  const { signal } = quit
  // Lift the listener limit, because each request leaves a listener on `signal` until the request's timeout has passed.
  setMaxListeners(0, signal)
  const onQuit = () => quit.abort()
  const signals = interruption()
  signals.signal.addEventListener('abort', onQuit)
  const input = stdin instanceof ReadStream ? stdin : undefined
  const screen = new TopScreen(summary, { output, input, sort: call.flags.sort, hasColors: !env['NO_COLOR'], onQuit })
  try {
    while (await delay(everyMs, true, { signal }).catch(() => false)) {
      const deadline = abortAfter(signal, answerMs)
      await ask(call.client, query, deadline).then(
        answer => screen.show(answer.summary),
        (error: unknown) => signal.aborted || screen.fail(deadline.aborted ? `${call.client.address} does not answer.` : messageOf(error)),
      )
    }
  } finally {
    screen.close()
    signals.close()
  }
}

async function ask(client: AgentClient, query: Query, signal?: AbortSignal): Promise<{ json: unknown; summary: TrafficSummary }> {
  const json = await doing('reading the traffic', client.json('GET', '/v1/isthmus/traffic', { query, signal, timeoutMs: idleTimeoutMs }))
  const { data, error } = TrafficSummary.safeParse(withOwnKeys(json))
  if (error)
    throw new UserError(`this version cannot read the response of ${client.address}: unexpected ${error.issues[0]!.path.join('.')}`)
  return { json, summary: data }
}

/**
 * Converts API keys to camel case: `ProxyID` becomes `proxyId`. `decode` is not used, because it would reject fields that a newer agent
 * adds.
 */
function withOwnKeys(value: unknown): unknown {
  if (Array.isArray(value)) return value.map(withOwnKeys)
  if (!isObject(value)) return value
  const own = (key: string) => key.charAt(0).toLowerCase() + key.slice(1).replace(/ID$/, 'Id')
  return Object.fromEntries(Object.entries(value).map(([key, each]) => [own(key), withOwnKeys(each)]))
}
