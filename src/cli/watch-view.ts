/** Maps each watch type to a query of the HTTP API, and runs the loop of blocking queries that waits for changes. */
import { setTimeout as delay } from 'node:timers/promises'
import { isDeepStrictEqual } from 'node:util'
import { messageOf } from '../lib/errors.ts'
import { apiPath } from '../api-client/api-path.ts'
import { UserError } from '../lib/user-error.ts'
import type { StatusProblem } from '../wire/views/status.ts'
import { indexOf, nextIndex } from './blocking-query.ts'
import type { AgentClient } from '../api-client/client.ts'
import type { RequestPath } from '../wire/api/api.ts'
import { keyPath, longFlags, typedKey, unquotedFlags, type KvView } from './commands/catalog/kv/api.ts'

/** The fields have the same names as the flags of `isthmus watch` and the keys of `watches` in an agent's configuration. */
export interface WatchParameters {
  type?: string
  key?: string
  prefix?: string
  service?: string
  tag?: string[]
  passingonly?: boolean
  state?: string
  name?: string
  peer?: string
  filter?: string
}

type Query = Record<string, string | readonly string[] | undefined>

export interface View {
  path: RequestPath<'GET'>
  query?: Query
  /** The parameters that this type accepts, besides the filter. */
  takes: readonly (keyof WatchParameters)[]
  /** Converts a response into the value for the handler. `answer` is undefined after a 404. */
  shown?(answer: unknown): unknown
  /** Set if the handler gets only new items. Returns the items that are not in `before`, or undefined if there are none. */
  newPart?(answer: unknown, before: unknown): unknown
  /** Set if the endpoint cannot block, and must be polled. Returns the part of the value whose change calls the handler. */
  polled?(value: unknown): unknown
}

/** Sets Session to an empty string for an unlocked key, as Consul's client does. */
const pair = (view: KvView) => ({ ...view, Session: view.Session ?? '' })

function needed(value: string | undefined, what: string): string {
  if (value === undefined) throw new UserError(`Must specify a single ${what} to watch`)
  return value
}

export const views: Record<string, (flags: WatchParameters) => View> = {
  key: flags => ({
    path: keyPath(typedKey(needed(flags.key, 'key'))),
    takes: ['key'],
    shown: answer => (answer as KvView[] | undefined)?.map(pair)[0],
  }),
  keyprefix: flags => ({
    path: keyPath(typedKey(needed(flags.prefix, 'prefix'))),
    query: { recurse: '' },
    takes: ['prefix'],
    shown: answer => (answer as KvView[] | undefined)?.map(pair),
  }),
  services: ({ peer }) => ({ path: '/v1/catalog/services', query: { peer }, takes: ['peer'] }),
  nodes: ({ peer }) => ({ path: '/v1/catalog/nodes', query: { peer }, takes: ['peer'] }),
  service: flags => ({
    path: apiPath('/v1/health/service/*', needed(flags.service, 'service')),
    query: { tag: flags.tag, passing: flags.passingonly ? '1' : undefined, peer: flags.peer },
    takes: ['service', 'tag', 'passingonly', 'peer'],
  }),
  checks: flags => {
    const { service, state, peer } = flags
    if (service !== undefined && state !== undefined) throw new UserError('Cannot specify service and state')
    const path = service === undefined ? apiPath('/v1/health/state/*', state ?? 'any') : apiPath('/v1/health/checks/*', service)
    return { path, query: { peer }, takes: ['service', 'state', 'peer'] }
  },
  event: flags => ({ path: '/v1/event/list', query: { name: flags.name }, takes: ['name'], newPart: newEvents }),
  problems: flags => {
    if (flags.filter !== undefined) throw new UserError('Type problems takes no filter')
    return {
      path: '/v1/isthmus/traffic',
      query: { causes: 'true', limit: '10000' },
      takes: [],
      shown: answer => (answer as { Problems: StatusProblem[] }).Problems,
      // Texts contain ages and rates, which change all the time.
      polled: value =>
        (value as StatusProblem[]).map(({ Text: _text, Advice: _advice, Cause: _cause, ...rest }) => JSON.stringify(rest)).sort(),
    }
  },
}

function newEvents(answer: unknown, before: unknown): unknown {
  const known = new Set(((before ?? []) as { ID: string }[]).map(each => each.ID))
  const fresh = (answer as { ID: string }[]).filter(each => !known.has(each.ID))
  return fresh.length > 0 ? fresh : undefined
}

const parameters = ['key', 'prefix', 'service', 'tag', 'passingonly', 'state', 'name', 'peer'] as const

export function viewOf(flags: WatchParameters): View {
  const { type } = flags
  if (type === undefined) throw new UserError('Watch type must be specified')
  if (type.startsWith('connect_') || type === 'agent_service') throw new UserError(`Type ${type} is not supported in the CLI tool`)
  const make = Object.hasOwn(views, type) ? views[type] : undefined
  if (!make) throw new UserError(`Unsupported watch type: ${type}`)
  const view = make(flags)
  const odd = parameters.filter(name => flags[name] !== undefined && !view.takes.includes(name))
  if (odd.length > 0) throw new UserError(`Invalid parameters: [${odd.join(' ')}]`)
  return view
}

/** Wait time of each blocking query. It must be shorter than the time after which the API client gives up on a silent agent. */
const wait = '45s'
const pollMs = 2000
/** Proxies begin to report when they are first polled. A poll is repeated this often while some have not. */
const incompletePolls = 20
const firstRetryMs = 1000
const maxRetryMs = 5000

export interface Seen {
  value: unknown
  index: string
}

export async function readView(
  client: AgentClient,
  view: View,
  { filter, index, signal }: { filter?: string | undefined; index?: string | undefined; signal?: AbortSignal },
): Promise<Seen> {
  if (view.polled) return { value: view.shown!(await readComplete(client, view, signal)), index: '0' }
  const { headers, status, body } = await client.call('GET', view.path, { query: { ...view.query, filter, index, wait }, signal }, [404])
  const answer = status === 404 ? undefined : client.parse(longFlags(body))
  return { value: view.shown ? view.shown(answer) : answer, index: indexOf({ headers }) }
}

async function readComplete(client: AgentClient, { query = {} }: View, signal: AbortSignal | undefined): Promise<unknown> {
  for (let polls = 1; ; polls += 1) {
    const answer = await client.json('GET', '/v1/isthmus/traffic', { query, signal })
    if (answer.Complete || polls === incompletePolls) return answer
    await delay(pollMs / 4, undefined, { signal })
  }
}

export interface WatchOptions {
  client: AgentClient
  view: View
  filter?: string | undefined
  signal: AbortSignal
  /** For event watches: pass an empty list to the first `handle` call, instead of the events that were fired before the watch began. */
  skipsPast?: boolean
  /** Called with the data as JSON, at the start and after each change. The next call waits until the returned promise resolves. */
  handle: (text: string, index: string) => Promise<void>
  /** Called when a read failed and is retried. */
  failed: (why: string, retryMs: number) => void
}

/** Watches until the signal is aborted or the handler throws. */
export async function watchView({ client, view, filter, signal, skipsPast, handle, failed }: WatchOptions): Promise<void> {
  let index: string | undefined
  let before: Seen | undefined
  let retryMs = firstRetryMs
  const compared = ({ value }: Seen) => (view.polled ? view.polled(value) : value)
  while (!signal.aborted) {
    if (view.polled && before) await delay(pollMs, undefined, { signal }).catch(() => undefined)
    const seen = await readView(client, view, { filter, index, signal }).catch((error: unknown) => messageOf(error))
    if (signal.aborted) return
    if (typeof seen === 'string') {
      failed(seen, retryMs)
      await delay(retryMs, undefined, { signal }).catch(() => undefined)
      retryMs = Math.min(retryMs * 2, maxRetryMs)
      // Drop the index: after an outage, another agent may respond, or the agent's indexes may have restarted.
      index = undefined
      continue
    }
    retryMs = firstRetryMs
    index = nextIndex(seen.index, index)
    const same = before !== undefined && isDeepStrictEqual(compared(before), compared(seen))
    const whole = skipsPast && view.newPart ? [] : (seen.value ?? null)
    const news = same ? undefined : before && view.newPart ? view.newPart(seen.value, before.value) : whole
    before = seen
    if (news === undefined) continue
    await handle(unquotedFlags(JSON.stringify(news)), seen.index)
    // Read without an index, because the agent may have been replaced while the handler ran. If the data is unchanged, the handler is not
    // called again.
    index = undefined
  }
}
