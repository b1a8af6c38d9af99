/** The URL of a page is `#/PAGE?PARAMETERS`. Names are passed as parameters, so they may contain any character. Links preserve `partition`. */
import type { ServiceName } from '../mesh/explain/why-report.ts'
import { partition, State } from './live/state.ts'
import { withQuery, type Parameters } from './live/views.ts'

export interface Route {
  page: string
  /** Returns a parameter of the URL, or an empty string if it is missing. */
  get: (name: string) => string
}

function parse(): Route {
  const [page = '', ...rest] = location.hash.replace(/^#\/?/, '').split('?')
  const query = new URLSearchParams(rest.join('?'))
  return { page, get: name => query.get(name) ?? '' }
}

export const route = new State(parse())
addEventListener('hashchange', () => route.set(parse()))

export const href = (page: string, parameters?: Parameters) =>
  `#/${withQuery(page, { ...parameters, partition: parameters?.['partition'] ?? partition.value })}`
export const serviceHref = (name: ServiceName, tab?: string) =>
  href('service', { name: name.service, peer: name.peer, tab, partition: name.partition })

let redirected: string | undefined

/** Leads the user to another page, as after a form has saved. */
export function go(page: string, parameters?: Parameters): void {
  const former = location.href
  location.hash = href(page, parameters)
  redirected = location.href === former ? undefined : location.href
}

/** Returns true once for the page that `go` has just led to. */
export function isRedirect(url: string): boolean {
  const is = url === redirected
  redirected = undefined
  return is
}

/** Stores a filter in the URL without adding an entry to the browser's history. */
export function remember(name: string, value: string): void {
  const query = Object.fromEntries(new URLSearchParams(location.hash.split('?')[1]))
  history.replaceState(null, '', href(route.value.page, { ...query, [name]: value }))
  route.set(parse())
}
