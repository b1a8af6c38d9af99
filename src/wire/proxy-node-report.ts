/** What a proxy without an agent reports. It is apart from internal-api.ts, so that other proxies do not load the schemas of services and checks. */
import * as z from 'zod'
import { HealthCheck } from '../mesh/catalog/check.ts'
import { Locality } from '../mesh/catalog/node.ts'
import { NodeService } from '../mesh/catalog/service.ts'

/** Everything on the node of a proxy without an agent. */
export const ProxyNodeReport = z.object({
  /** Of the process that reports. */
  id: z.string(),
  address: z.string().default(''),
  locality: Locality.optional(),
  meta: z.record(z.string(), z.string()).default({}),
  /** Empty: the node is removed. */
  services: z.array(NodeService).max(16).default([]),
  checks: z.array(HealthCheck).max(256).default([]),
})
export type ProxyNodeReport = z.infer<typeof ProxyNodeReport>
