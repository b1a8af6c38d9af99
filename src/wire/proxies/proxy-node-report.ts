/**
 * The node report of an agentless proxy. It is separate from internal-api.ts, so that other proxies do not load the schemas of services and
 * checks.
 */
import * as z from 'zod'
import { CheckCause, HealthCheck } from '../../mesh/catalog/check.ts'
import { Locality } from '../../mesh/catalog/node.ts'
import { NodeService } from '../../mesh/catalog/service.ts'

/** All services and checks on the node of an agentless proxy. */
export const ProxyNodeReport = z.object({
  /** Id of the reporting process. */
  id: z.string(),
  address: z.string().default(''),
  locality: Locality.optional(),
  meta: z.record(z.string(), z.string()).default({}),
  /** An empty list removes the node. */
  services: z.array(NodeService).max(16).default([]),
  checks: z.array(HealthCheck).max(256).default([]),
})
export type ProxyNodeReport = z.infer<typeof ProxyNodeReport>

/** The request header with the causes of failing checks. */
export const checkCausesHeader = 'x-isthmus-check-causes'
const maxCausesLength = 4000

/** Returns the header's value: percent-encoded JSON, by the position of each check in the report. Too long a list is left out. */
export function encodeCauses({ checks }: ProxyNodeReport): string {
  const text = encodeURIComponent(JSON.stringify(Object.fromEntries(checks.map(({ cause }, at) => [at, cause]))))
  return text.length <= maxCausesLength ? text : ''
}

/** Adds the causes to the checks of a report. An absent or malformed header adds none. */
export function withCauses(checks: HealthCheck[], header = ''): HealthCheck[] {
  try {
    const causes = z.record(z.string(), CheckCause).parse(JSON.parse(decodeURIComponent(header)))
    return checks.map((check, at) => ({ ...check, cause: causes[at] }))
  } catch {
    return checks
  }
}
