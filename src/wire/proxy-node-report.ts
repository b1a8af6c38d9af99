/**
 * The node report of an agentless proxy. It is separate from internal-api.ts, so that other proxies do not load the schemas of services and
 * checks.
 */
import * as z from 'zod'
import { HealthCheck } from '../mesh/catalog/check.ts'
import { Locality } from '../mesh/catalog/node.ts'
import { NodeService } from '../mesh/catalog/service.ts'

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
