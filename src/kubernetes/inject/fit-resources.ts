/** Adjusts the default resources of the injected containers, so that the LimitRanges and ResourceQuotas of a namespace still accept the pod. */
import type { Labels, ResourceRule } from '../api/objects.ts'

export interface Resources {
  requests?: Labels
  limits?: Labels
}

/** These values apply if a LimitRange or ResourceQuota requires a request or limit, and neither the chart nor a LimitRange supplies one. */
const fallbacks = { cpu: { request: '20m', limit: '500m' }, memory: { request: '96Mi', limit: '512Mi' } }
const factors: Record<string, number> = { n: 1e-9, u: 1e-6, m: 1e-3, '': 1, k: 1e3, M: 1e6, G: 1e9, T: 1e12, P: 1e15, E: 1e18 }

export function fitResources(given: Resources, rules: readonly ResourceRule[]): Resources {
  const [requests, limits] = [{ ...given.requests }, { ...given.limits }]
  const ranges = rules.flatMap(({ spec }) => spec.limits ?? []).filter(each => each.type === 'Container')
  const isCounted = (...keys: string[]) => rules.some(({ spec }) => keys.some(key => spec.hard?.[key] !== undefined))
  for (const name of ['cpu', 'memory'] as const) {
    const bounds = (field: 'min' | 'max' | 'maxLimitRequestRatio') => ranges.flatMap(each => each[field]?.[name] ?? []).map(amountOf)
    const [min, max, ratio] = [Math.max(0, ...bounds('min')), Math.min(...bounds('max')), Math.min(...bounds('maxLimitRequestRatio'))]
    const byDefault = ranges.find(each => each.default?.[name])?.default![name]
    const needsLimit = isCounted(`limits.${name}`) || ratio < Infinity
    const needsRequest = isCounted(name, `requests.${name}`)
    if (!needsLimit && !needsRequest && byDefault === undefined && min === 0 && max === Infinity) continue
    const wanted = limits[name] ?? byDefault ?? (needsLimit || max < Infinity ? fallbacks[name].limit : undefined)
    const limit = wanted === undefined ? Infinity : Math.max(min, Math.min(max, amountOf(wanted)))
    const least = ratio < Infinity ? limit / ratio : 0
    const request = Math.min(limit, Math.max(min, least, amountOf(requests[name] ?? fallbacks[name].request)))
    const text = (amount: number) => (name === 'cpu' ? `${Math.ceil(amount * 1000 - 1e-6)}m` : String(Math.ceil(amount)))
    requests[name] = text(request)
    if (limit < Infinity) limits[name] = text(limit)
  }
  return { ...given, ...(Object.keys(requests).length > 0 && { requests }), ...(Object.keys(limits).length > 0 && { limits }) }
}

/** Parses a Kubernetes quantity, such as 250m, 1.5Gi or 1e3. */
export function amountOf(quantity: string | number): number {
  const [, number = '', prefix = '', binary] = /^([\d.]+(?:[eE][-+]?\d+)?)([a-zA-Z]?)(i?)$/.exec(String(quantity)) ?? []
  return Number(number) * (binary ? 1024 ** ('KMGTPE'.indexOf(prefix) + 1) : (factors[prefix] ?? 1))
}
