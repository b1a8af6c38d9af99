/** The route table: all endpoints of the HTTP API. The documentation and tests are made from it too. */
import { aclRoutes } from './endpoints/acl/acl.ts'
import { agentCheckRoutes } from './endpoints/agent/agent-checks.ts'
import { agentHealthRoutes } from './endpoints/agent/agent-health.ts'
import { agentLifecycleRoutes } from './endpoints/agent/agent-lifecycle.ts'
import { agentServiceRoutes } from './endpoints/agent/agent-services.ts'
import { agentRoutes } from './endpoints/agent/agent.ts'
import { auditRoutes } from './endpoints/operator/audit.ts'
import { authorizeRoutes } from './endpoints/connect/authorize.ts'
import { catalogRoutes } from './endpoints/catalog/catalog.ts'
import { writeAllRoutes } from './endpoints/config/write-all.ts'
import { configRoutes } from './endpoints/config/config-entries.ts'
import { connectRoutes } from './endpoints/connect/connect.ts'
import { coordinateRoutes } from './endpoints/catalog/coordinate.ts'
import { discoveryChainRoutes } from './endpoints/config/discovery-chain.ts'
import { appliedFileRoutes } from './endpoints/peering/applied-files.ts'
import { appRoutes } from './endpoints/peering/apps.ts'
import { portRoutes } from './endpoints/peering/ports.ts'
import { edgeKeyRoutes } from './endpoints/proxies/edge-keys.ts'
import { eventRoutes } from './endpoints/kv/event.ts'
import { exportRoutes } from './endpoints/peering/exported-services.ts'
import { federationRoutes } from './endpoints/operator/federation.ts'
import { healthRoutes } from './endpoints/catalog/health.ts'
import { intentionRoutes } from './endpoints/connect/intentions.ts'
import { internalRoutes } from './endpoints/proxies/internal.ts'
import { joinTokenRoutes } from './endpoints/operator/join-tokens.ts'
import { kvRoutes } from './endpoints/kv/kv.ts'
import { openApiRoute } from './openapi.ts'
import { operatorRoutes } from './endpoints/operator/operator.ts'
import { peeringRoutes } from './endpoints/peering/peering.ts'
import { queryRoutes } from './endpoints/catalog/query.ts'
import type { Route } from './route.ts'
import { sessionRoutes } from './endpoints/kv/session.ts'
import { evictRoute } from './endpoints/operator/evict.ts'
import { resolveRoute } from './endpoints/catalog/resolve.ts'
import { importRoutes } from './endpoints/peering/imports.ts'
import { drainRoutes } from './endpoints/peering/drains.ts'
import { offboardRoute } from './endpoints/peering/offboard.ts'
import { shareRoutes } from './endpoints/peering/shares.ts'
import { snapshotRoutes } from './endpoints/operator/snapshot.ts'
import { statusRoutes } from './endpoints/operator/status.ts'
import { tapRoutes } from './endpoints/traffic/tap.ts'
import { partnerStatusRoute } from './endpoints/peering/status.ts'
import { observedRoutes } from './endpoints/traffic/observed.ts'
import { trafficRoutes } from './endpoints/traffic/traffic.ts'
import { txnRoutes } from './endpoints/kv/txn.ts'
import { uiRoutes } from './endpoints/ui/ui.ts'
import { whyRoutes } from './endpoints/traffic/why.ts'
import { partitionRoutes } from './endpoints/operator/partition.ts'
import { guestRoutes } from './endpoints/peering/guests.ts'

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
  ...writeAllRoutes,
  ...exportRoutes,
  ...shareRoutes,
  ...appRoutes,
  ...portRoutes,
  ...appliedFileRoutes,
  ...guestRoutes,
  offboardRoute,
  ...drainRoutes,
  ...importRoutes,
  resolveRoute,
  partnerStatusRoute,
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
]
