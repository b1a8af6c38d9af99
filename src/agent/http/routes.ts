/** The route table: all endpoints of the HTTP API. The documentation and tests are made from it too. */
import { aclRoutes } from './endpoints/acl.ts'
import { agentCheckRoutes } from './endpoints/agent-checks.ts'
import { agentHealthRoutes } from './endpoints/agent-health.ts'
import { agentLifecycleRoutes } from './endpoints/agent-lifecycle.ts'
import { agentServiceRoutes } from './endpoints/agent-services.ts'
import { agentRoutes } from './endpoints/agent.ts'
import { auditRoutes } from './endpoints/audit.ts'
import { authorizeRoutes } from './endpoints/authorize.ts'
import { catalogRoutes } from './endpoints/catalog.ts'
import { configRoutes } from './endpoints/config-entries.ts'
import { connectRoutes } from './endpoints/connect.ts'
import { coordinateRoutes } from './endpoints/coordinate.ts'
import { discoveryChainRoutes } from './endpoints/discovery-chain.ts'
import { edgeKeyRoutes } from './endpoints/edge-keys.ts'
import { eventRoutes } from './endpoints/event.ts'
import { exportRoutes } from './endpoints/exported-services.ts'
import { federationRoutes } from './endpoints/federation.ts'
import { healthRoutes } from './endpoints/health.ts'
import { intentionRoutes } from './endpoints/intentions.ts'
import { internalRoutes } from './endpoints/internal.ts'
import { joinTokenRoutes } from './endpoints/join-tokens.ts'
import { kvRoutes } from './endpoints/kv.ts'
import { openApiRoute } from './openapi.ts'
import { operatorRoutes } from './endpoints/operator.ts'
import { peeringRoutes } from './endpoints/peering.ts'
import { queryRoutes } from './endpoints/query.ts'
import type { Route } from './route.ts'
import { sessionRoutes } from './endpoints/session.ts'
import { evictRoute } from './endpoints/evict.ts'
import { importsRoute } from './endpoints/imports.ts'
import { offboardRoute } from './endpoints/offboard.ts'
import { shareRoutes } from './endpoints/shares.ts'
import { snapshotRoutes } from './endpoints/snapshot.ts'
import { statusRoutes } from './endpoints/status.ts'
import { tapRoutes } from './endpoints/tap.ts'
import { observedRoutes } from './endpoints/observed.ts'
import { trafficRoutes } from './endpoints/traffic.ts'
import { txnRoutes } from './endpoints/txn.ts'
import { uiRoutes } from './endpoints/ui.ts'
import { whyRoutes } from './endpoints/why.ts'
import { partitionRoutes } from './endpoints/partition.ts'
import { withScope } from './route-scopes.ts'

export const routes: readonly Route[] = [
  ...agentRoutes,
  ...agentLifecycleRoutes,
  ...authorizeRoutes,
  ...agentServiceRoutes,
  ...agentCheckRoutes,
  ...agentHealthRoutes,
  ...catalogRoutes,
  ...healthRoutes,
  ...peeringRoutes,
  ...configRoutes,
  ...exportRoutes,
  ...shareRoutes,
  offboardRoute,
  importsRoute,
  evictRoute,
  ...discoveryChainRoutes,
  ...connectRoutes,
  ...intentionRoutes,
  ...kvRoutes,
  ...sessionRoutes,
  ...txnRoutes,
  ...queryRoutes,
  ...eventRoutes,
  ...snapshotRoutes,
  ...coordinateRoutes,
  ...operatorRoutes,
  ...joinTokenRoutes,
  ...statusRoutes,
  ...uiRoutes,
  ...federationRoutes,
  ...internalRoutes,
  ...edgeKeyRoutes,
  ...aclRoutes,
  ...auditRoutes,
  openApiRoute(() => routes),
  ...whyRoutes,
  ...trafficRoutes,
  ...observedRoutes,
  ...tapRoutes,
  ...partitionRoutes,
].map(withScope)
