/**
 * The tab's side of live data. A view is a named data set that the agent computes, such as the list of services. `useView` gives a
 * component the current value of a view, and subscribes to it at the hub (hub.ts), which queries the agent.
 */
import { useLayoutEffect } from 'preact/hooks'
import type { ViewError, ViewName, Views } from '../../wire/views/ui-views.ts'
import { applyUpdate, scopeKey, type Loaded } from './feed.ts'
import { Hub, renewMs, send, type HubMessage } from './hub.ts'
import { agentUrl, partition, presentScope, State, token, useValue } from './state.ts'

export type Parameters = Record<string, string | readonly string[] | undefined>

const { blocked = '', worker = '' } = document.documentElement.dataset
const blockedView = new State<Loaded>({ error: { status: 403, text: 'This agent blocks the endpoint with http_config.block_endpoints.' } })
const shown = new Map<string, { state: State<Loaded>; users: number }>()

/** Set while the agent does not answer. */
export const outage = new State<(ViewError & { since: Date }) | undefined>(undefined)

const ownPort = listenTo(startOwnHub())
let workerPort = startWorker()
/** The message port of the hub that serves this tab: the shared worker's hub or the tab's own. */
let port = workerPort ?? ownPort
/**
 * True if requests failed from the tab's own hub as well as from the shared worker. The fault was then the agent's and not the worker's, so
 * the tab returns to the worker once the agent responds.
 */
let wasAgentAway = false
let isQueued = false

function listenTo(opened: MessagePort): MessagePort {
  opened.addEventListener('message', event => opened === port && receive(event.data as HubMessage))
  opened.start()
  return opened
}

function startOwnHub(): MessagePort {
  const channel = new MessageChannel()
  new Hub(agentUrl).connect(channel.port1)
  return channel.port2
}

/** Starts the shared worker. Returns undefined if the browser does not support shared workers or forbids them. */
function startWorker(): MessagePort | undefined {
  const rules = { createScriptURL: (_input: string) => worker }
  const { trustedTypes } = window as { trustedTypes?: { createPolicy(name: string, given: typeof rules): typeof rules } }
  try {
    const shared = new SharedWorker((trustedTypes?.createPolicy('worker', rules) ?? rules).createScriptURL(''), { name: agentUrl })
    shared.addEventListener('error', () => {
      workerPort = undefined
      changeTo(ownPort)
    })
    return listenTo(shared.port)
  } catch {
    return undefined
  }
}

function changeTo(next: MessagePort): void {
  leave()
  port = next
  wasAgentAway = false
  announce()
}

function leave(): void {
  send(port, { scope: presentScope(), keys: [], atOnce: false })
}

function receive({ scope, views, failure }: HubMessage): void {
  if (scopeKey(scope) !== scopeKey(presentScope())) return
  if (failure?.status === 0) {
    // Over HTTPS, the worker's request may have failed on the certificate. An exception that the user has accepted applies to the tab, but
    // not to a shared worker's new connections. So retry from the tab's own hub.
    if (port === workerPort && location.protocol === 'https:' && !document.hidden) return changeTo(ownPort)
    wasAgentAway = port === ownPort
  } else if (wasAgentAway && workerPort) return changeTo(workerPort)
  outage.set(failure && { ...failure, since: outage.value?.since ?? new Date() })
  for (const [key, update] of Object.entries(views)) {
    const state = shown.get(key)?.state
    // Ignore row changes that were in flight when the view was dropped and shown again. The whole list will follow.
    if ('put' in update && state?.value.value === undefined) continue
    state?.set(applyUpdate(state.value, update))
  }
}

export function announce(atOnce = false): void {
  isQueued = false
  for (const [key, { users }] of shown) if (users === 0) shown.delete(key)
  send(port, { scope: presentScope(), keys: sharesConnection() || !document.hidden ? [...shown.keys()] : [], atOnce })
}

/**
 * True if this tab uses the shared worker and names no partition, so that it shares one connection with other tabs. Any other tab needs a
 * connection of its own, as each partition does, and therefore unsubscribes while it is hidden.
 */
function sharesConnection(): boolean {
  return port === workerPort && partition.value === ''
}

/** Schedules one `announce` for all components that mount or unmount in the same render. */
function announceSoon(): void {
  if (!isQueued) queueMicrotask(announce)
  isQueued = true
}

setInterval(announceSoon, renewMs)
addEventListener('pageshow', announceSoon)
document.addEventListener('visibilitychange', () => {
  // A tab that closes becomes hidden after `pagehide`, and must not announce itself to the worker again.
  if (!sharesConnection() || !document.hidden) announce(outage.value !== undefined)
})
addEventListener('pagehide', leave)
for (const { listeners } of [token, partition]) {
  listeners.add(() => {
    for (const { state } of shown.values()) state.set({})
    announceSoon()
  })
}

/** Builds a string such as `name?a=1`, and leaves out empty parameters. */
/** The result has the type of `name`, because a query does not change which route a path is for. */
export function withQuery<Name extends string>(name: Name, parameters?: Parameters): Name
export function withQuery(name: string, parameters: Parameters = {}): string {
  const pairs = Object.entries(parameters).flatMap(([key, values]) => [values].flat().flatMap(value => (value ? [[key, value]] : [])))
  return pairs.length === 0 ? name : `${name}?${new URLSearchParams(pairs).toString()}`
}

export function useView<Name extends ViewName>(name: Name, parameters?: Parameters): Loaded<Views[Name]> {
  const key = withQuery(name, parameters)
  if (!shown.has(key) && !blocked.split(' ').includes(name)) shown.set(key, { state: new State({}), users: 0 })
  const view = shown.get(key)
  useLayoutEffect(() => {
    if (!view) return undefined
    view.users += 1
    announceSoon()
    return () => {
      view.users -= 1
      announceSoon()
    }
  }, [view])
  return useValue(view?.state ?? blockedView) as Loaded<Views[Name]>
}
