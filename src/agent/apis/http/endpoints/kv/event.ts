/**
 * /v1/event: the latest 256 user events, in the memory of the leading server. Other agents read them there. As in Consul, the index of a list
 * is derived from the id of its latest event, so it can only be compared for equality.
 */
import { whileAllowed } from '../../while-allowed.ts'
import { randomUUID } from 'node:crypto'
import { timerDelay } from '../../../../../lib/duration.ts'
import { MeshError } from '../../../../../lib/errors.ts'
import { ChangeSignal } from '../../../../lib/change-signal.ts'
import { systemClock } from '../../../../../lib/clock.ts'
import { compileRegex } from '../../../../../mesh/filter/filter.ts'
import type { UserEvent } from '../../../../../wire/api/kv.ts'
import { askedNode } from '../../asked-agent.ts'
import { waitParams } from '../../blocking.ts'
import { badRequest } from '../../errors.ts'
import { json } from '../../reply.ts'
import { refusePeer } from '../../request.ts'
import { type Call, type Route, route } from '../../route.ts'
import { filtered, named, permission } from '../../needs.ts'

const maxEvents = 256
const maxPayloadBytes = 512
const shared = 'events are not shared between peers'

/** The logical time of the first event, as in Consul. */
const firstLTime = 2

export class UserEvents {
  readonly #events: { event: UserEvent; revision: number }[] = []
  readonly #fired = new ChangeSignal(systemClock)
  #lTime = firstLTime

  /** Stores an event. `revision` is the catalog's current revision: nodes and services created after it do not get the event. */
  fire(event: Omit<UserEvent, 'LTime'>, revision = Infinity): void {
    this.#events.push({ event: { ...event, LTime: this.#lTime }, revision })
    this.#lTime += 1
    if (this.#events.length > maxEvents) this.#events.shift()
    this.#fired.tell()
  }

  list(wanted: (event: UserEvent, revision: number) => boolean): UserEvent[] {
    return this.#events.filter(({ event, revision }) => wanted(event, revision)).map(({ event }) => event)
  }

  /** Resolves at the next event, after the timeout, or when `signal` is aborted. */
  next(timeoutMs: number, signal: AbortSignal): Promise<void> {
    return this.#fired.within(timerDelay(timeoutMs), signal)
  }
}

const filters = [
  ['node', 'NodeFilter'],
  ['service', 'ServiceFilter'],
  ['tag', 'TagFilter'],
] as const

function filterParam(call: Call, name: string): string {
  const text = call.query.get(name)
  if (text === '') return ''
  const compiled = compileRegex(text)
  if (!compiled.ok) throw new MeshError('invalid', `Invalid ${name} filter: ${compiled.problem}`)
  return text
}

async function fire(call: Call) {
  refusePeer(call, shared)
  if (call.rest === '') throw badRequest('Missing name')
  const [NodeFilter, ServiceFilter, TagFilter] = filters.map(([name]) => filterParam(call, name)) as [string, string, string]
  if (TagFilter !== '' && ServiceFilter === '') throw new MeshError('invalid', 'Cannot provide tag filter without service filter')
  if (call.body.length > maxPayloadBytes) {
    throw new MeshError(
      'invalid',
      `user event exceeds configured limit of ${maxPayloadBytes} bytes before encoding; store the data in a key and send its name`,
    )
  }
  const Payload = call.body.length === 0 ? null : call.body.toString('base64')
  const event = { ID: randomUUID(), Name: call.rest, Payload, NodeFilter, ServiceFilter, TagFilter, Version: 1 }
  await call.unfiltered.catchUp()
  call.agent.events.fire(event, call.unfiltered.revision)
  return json({ ...event, LTime: 0 })
}

/**
 * Whether an event is for the agent that the client asked. As in Consul, the filters must match its node and services, and those must have
 * existed when the event was fired.
 */
function isFor({ NodeFilter, ServiceFilter, TagFilter }: UserEvent, revision: number, call: Call): boolean {
  const isLater = (record: { createIndex?: number } | undefined) => (record?.createIndex ?? 0) > revision
  const node = askedNode(call)
  if (!matches(NodeFilter, node) || isLater(call.unfiltered.node(node).value)) return false
  if (ServiceFilter === '') return true
  const services = call.unfiltered.nodeServices(node).value?.services.filter(each => !isLater(each)) ?? []
  return services.some(each => matches(ServiceFilter, each.service) && (TagFilter === '' || each.tags.some(tag => matches(TagFilter, tag))))
}

function matches(filter: string, text: string): boolean {
  if (filter === '') return true
  const compiled = compileRegex(filter)
  return compiled.ok && compiled.regex.matcher(text).find()
}

/** XORs both halves of the latest event's id. Clients only compare this index for equality. */
function indexOf(events: readonly UserEvent[]): bigint {
  const newest = events.at(-1)
  if (!newest) return 1n
  const bytes = Buffer.from(newest.ID.replaceAll('-', ''), 'hex')
  return bytes.readBigUInt64BE(0) ^ bytes.readBigUInt64BE(8) || 1n
}

async function list(call: Call) {
  refusePeer(call, shared)
  const name = call.query.get('name')
  const wanted = filters.map(([param, field]) => [field, filterParam(call, param)] as const).filter(([, text]) => text !== '')
  const read = () =>
    call.caller.only(
      call.agent.events.list(
        (event, revision) =>
          isFor(event, revision, call) && (name === '' || event.Name === name) && wanted.every(([field, text]) => event[field] === text),
      ),
      event => call.caller.may('event', 'read', event.Name),
    )
  const { waitMs } = waitParams(call)
  const known = call.query.get('index')
  const deadline = performance.now() + waitMs
  let found = read()
  const isKnown = () => known !== '' && known !== '0' && String(indexOf(found)) === known
  while (isKnown() && performance.now() < deadline && !call.signal.aborted) {
    await whileAllowed(call, signal => call.agent.events.next(deadline - performance.now(), signal))
    call.caller.renew()
    found = read()
  }
  return json(found, { 'X-Consul-Index': String(indexOf(found)) })
}

export const eventRoutes: Route[] = [
  route('PUT', '/v1/event/fire/*', {
    scope: 'partition',
    atLeader: true,
    needs: permission('event', 'write', named),
    takes: ['node', 'service', 'tag'],
    body: 'bytes',
    what: 'fires a user event for all agents of the cluster that its filters match',
    handler: fire,
  }),
  route('GET', '/v1/event/list', {
    scope: 'partition',
    atLeader: true,
    needs: filtered,
    takes: ['index', 'wait', 'name', 'node', 'service', 'tag'],
    what: 'lists recent user events; ?index= waits for a new one',
    handler: list,
  }),
]
