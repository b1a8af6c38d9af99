/** The address of a page: `#/PAGE?PARAMETERS`. Names are parameters, so they may hold any character. Links keep the parameter `partition`. */
import type { ServiceName } from '../mesh/explain/why-report.ts'
import { partition, State } from './live/state.ts'
import { withQuery, type Parameters } from './live/views.ts'

export interface Route {
  page: string
  /** Empty if the parameter is missing. */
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

export function go(page: string, parameters?: Parameters): void {
  location.hash = href(page, parameters)
}

/** Keeps a filter in the address, without a step in the history. */
export function remember(name: string, value: string): void {
  const query = Object.fromEntries(new URLSearchParams(location.hash.split('?')[1]))
  history.replaceState(null, '', href(route.value.page, { ...query, [name]: value }))
  route.set(parse())
}
