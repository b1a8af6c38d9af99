/** The requests and responses of the routes that proxies call, and of those that report on their traffic. */
import type * as z from 'zod'
import type { Wire } from '../../lib/wire-form.ts'
import type { TapReport } from '../../mesh/telemetry/tap.ts'
import type { WhyReport } from '../../mesh/explain/why-report.ts'
import type { TrafficSummary } from '../../mesh/diagnostics/traffic-summary.ts'
import type { NameChange } from '../snapshots/name-subscriptions.ts'
import type { SignRequest, SignResponse, DefaultCall, FoundWay, MetricsPortReport } from '../proxies/internal-api.ts'
import type { KeyRequest, KeyResponse } from '../proxies/edge-keys.ts'
import type { ProxyNodeReport } from '../proxies/proxy-node-report.ts'
import type { AccessRulesRequest, AccessRulesResponse } from '../proxies/access-rules.ts'
import type { TrafficReport } from '../proxies/traffic-report.ts'
import type { ObservedReport, ObservedReply, Suggestions } from '../proxies/observed.ts'
import type { EndpointProbe, ProcessLog } from '../proxies/proxy-queries.ts'
import type { EmptyJson } from './json.ts'

export interface ProxyApi {
  'GET /v1/internal/isthmus/snapshot/:proxy': { content: 'application/x-ndjson' }
  'PUT /v1/internal/isthmus/names/:proxy': { request: NameChange; response: EmptyJson }
  'PUT /v1/internal/isthmus/sign/:proxy': { request: typeof SignRequest; response: Wire<typeof SignResponse> }
  'PUT /v1/internal/isthmus/serving/:proxy': { response: EmptyJson }
  'PUT /v1/internal/isthmus/stopping/:proxy': { response: EmptyJson }
  'PUT /v1/internal/isthmus/metrics-port/:proxy': { request: z.input<typeof MetricsPortReport>; response: EmptyJson }
  'PUT /v1/internal/isthmus/edge-key/:proxy': { request: typeof KeyRequest; response: Wire<typeof KeyResponse> }
  'PUT /v1/internal/isthmus/proxy-node/:node': { request: typeof ProxyNodeReport; response: EmptyJson }
  'PUT /v1/internal/isthmus/confirm/:ask/:process/:proxy': { response: EmptyJson }
  'PUT /v1/internal/isthmus/answer/:id': { request: unknown; response: EmptyJson }
  'PUT /v1/internal/isthmus/access-rules': { request: AccessRulesRequest; response: AccessRulesResponse }
  'PUT /v1/internal/isthmus/tap/:proxy': { request: TapReport; response: EmptyJson }
  'PUT /v1/internal/isthmus/traffic/:proxy': { request: TrafficReport; response: EmptyJson }
  'PUT /v1/internal/isthmus/default-call/:proxy': { request: typeof DefaultCall; response: EmptyJson }
  'PUT /v1/internal/isthmus/way/:proxy': { request: z.input<typeof FoundWay>; response: EmptyJson }
  'PUT /v1/internal/isthmus/observed/:proxy': { request: z.input<typeof ObservedReport>; response: z.output<typeof ObservedReply> }
  'GET /v1/isthmus/probe': { response: EndpointProbe[] | null }
  'GET /v1/isthmus/recent-logs': { response: ProcessLog[] }
  'GET /v1/isthmus/why': { response: Wire<typeof WhyReport> }
  'GET /v1/isthmus/traffic': { response: Wire<typeof TrafficSummary> }
  'GET /v1/isthmus/scrape-targets': { response: { targets: string[]; labels: Record<string, string | undefined> }[] }
  'GET /v1/isthmus/suggestions': { response: Suggestions }
  'GET /v1/isthmus/tap': { content: 'application/x-ndjson' }
}
