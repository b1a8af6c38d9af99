/**
 * The single blocking query of the web UI. A browser names all views that its tabs show, and gets a response when one of them has a new
 * version.
 */
import { MeshError } from '../../../../../lib/errors.ts'
import { blockedViews, maxViews, parseAsked, viewsPath, type ViewName } from '../../../../../wire/views/ui-views.ts'
import type { Tables } from '../../../../state/catalog/tables/tables.ts'
import { waitParams } from '../../blocking.ts'
import { badRequest, errorReply } from '../../errors.ts'
import { handlerDemands } from '../../needs.ts'
import type { RawReply } from '../../reply.ts'
import { parseQuery } from '../../request.ts'
import { type Call, type Route, route } from '../../route.ts'
import { SharedViews, type SharedView } from '../../ui/shared-views.ts'
import { versionOf } from '../../ui/view-state.ts'
import type { View } from '../../ui/view.ts'
import { views } from '../../ui/views.ts'

/**
 * Minimum response size for compression. It covers whole lists; compressing the many small updates would take a quarter of their CPU time.
 */
const gzipBytes = 16 * 1024

/** Each partition has its own tables, so views are never shared between partitions. */
const sharedByAgent = new WeakMap<Tables, SharedViews>()

type Found = Pick<SharedView, 'waiting'> & { state: Pick<SharedView['state'], 'version' | 'since'> }

async function watch(call: Call): Promise<RawReply> {
  const asked = [
    ...new Map(
      call.query
        .all('view')
        .map(parseAsked)
        .map(each => [each.key, each]),
    ).values(),
  ]
  if (asked.length === 0 || asked.length > maxViews) throw badRequest(`Name 1 to ${maxViews} views, each as ?view=VERSION:NAME`)
  let shared = sharedByAgent.get(call.unfiltered)
  if (!shared) sharedByAgent.set(call.unfiltered, (shared = new SharedViews()))
  const deadline = performance.now() + waitParams(call).waitMs
  for (;;) {
    const found = asked.map(each => read(each, call, shared))
    const updates = asked.flatMap(({ key, version }, i) => {
      const { state } = found[i]!
      return state.version === version || state.version === '' ? [] : `${JSON.stringify(key)}:${state.since(version)}`
    })
    const leftMs = deadline - performance.now()
    if (updates.length > 0 || leftMs <= 0 || call.signal.aborted) {
      const body = `{"views":{${updates.join()}},"pauseMs":${shared.pauseMs()}}`
      return { kind: 'bytes', status: 200, headers: { 'Content-Type': 'application/json', 'Cache-Control': 'no-store' }, body, gzipBytes }
    }
    await untilOutdated(found, call, leftMs)
    call.caller.renew()
  }
}

/** Reads one view. A refusal or failure becomes the view's result, so that the other views are still returned. */
function read(asked: ReturnType<typeof parseAsked>, call: Call, shared: SharedViews): Found {
  const { agent, unfiltered, caller } = call
  try {
    const query = parseQuery(asked.query)
    if (!query || !Object.hasOwn(views, asked.name))
      throw badRequest(`This server has no view ${JSON.stringify(asked.key)}; reload the page`)
    const view: View<unknown> = views[asked.name as ViewName]
    const refusal = caller.refusal(view.needs?.(query, agent) ?? [])
    if (refusal) throw refusal
    const found = shared.read(asked.key, view, { agent, unfiltered, caller, query, ...(view.readsToken && { token: call.token }) })
    return found.failure === undefined ? found : { ...found, state: failed(found.failure) }
  } catch (error) {
    return { waiting: new Set(), state: failed(error) }
  }
}

function failed(error: unknown): Found['state'] {
  if (!(error instanceof MeshError)) throw error
  const { status, body: text } = errorReply(error)
  const version = versionOf(text)
  return { version, since: () => JSON.stringify({ version, error: { status, text } }) }
}

/** Resolves when a view is outdated, the token's permissions change, the request is aborted, or the timeout expires. */
function untilOutdated(found: readonly Found[], { unfiltered, caller, signal }: Call, timeoutMs: number): Promise<void> {
  return new Promise(resolve => {
    const end = () => {
      clearTimeout(timer)
      permissions.close()
      signal.removeEventListener('abort', end)
      for (const { waiting } of found) waiting.delete(end)
      resolve()
    }
    const timer = setTimeout(end, timeoutMs)
    const permissions = unfiltered.subscribe(() => caller.topics, end)
    signal.addEventListener('abort', end)
    for (const { waiting } of found) waiting.add(end)
  })
}

export const viewRoutes: Route[] = [
  route('GET', viewsPath, {
    scope: 'partition',
    // Only the leader knows how fresh the data imported from peers is.
    atLeader: true,
    needs: handlerDemands('for each view, what the endpoint with the same data needs'),
    takes: ['view', 'wait'],
    isLongPoll: true,
    what: 'for the web UI: waits until one of several views changes',
    isBlocked: (prefixes, query) => blockedViews(prefixes).some(name => query.all('view').some(each => parseAsked(each).name === name)),
    handler: watch,
  }),
]
