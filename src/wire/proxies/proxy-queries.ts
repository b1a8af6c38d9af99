/**
 * The questions that a server puts to one proxy, in `asks.queries` of its snapshot stream. Each `sync` line repeats them until they are
 * answered. A proxy that answers them has the capability `queries`.
 */
import * as z from 'zod'
import { WhyProbe } from '../../mesh/explain/why-report.ts'
import type { WhyCode } from '../../mesh/failures/failure-reasons.ts'

/** PUT the answer. The id is a secret that only the asked proxy learns. */
export const answerPath = (id: string) => `/v1/internal/isthmus/answer/${encodeURIComponent(id)}`
export const maxAnswerBytes = 32 * 1024 * 1024

export const ProxyQuery = z.discriminatedUnion('kind', [
  z.object({ kind: z.literal('probe'), probe: WhyProbe, testsSize: z.boolean() }),
  /** `withProcess` adds the metrics of a process that runs several sidecars. */
  z.object({ kind: z.literal('metrics'), withProcess: z.boolean() }),
  z.object({ kind: z.literal('log') }),
  z.object({ kind: z.literal('app-route') }),
])
export type ProxyQuery = z.infer<typeof ProxyQuery>

/** `route` is like `appRoute` of a traffic report. */
export const AppRouteAnswer = z.object({ route: z.string().optional() })

/** GET with the parameters of `why` -> EndpointProbe[]: the handshakes of a proxy on the asked agent's host. */
export const probePath = '/v1/isthmus/probe'

export const EndpointProbe = z.object({
  at: z.string(),
  target: z.string(),
  code: z.custom<WhyCode>(value => typeof value === 'string').optional(),
  text: z.string(),
  /** The next step for the operator. */
  next: z.string().optional(),
  /** `text` without the server name, so that it is the same for all services with this fault. */
  fault: z.string().optional(),
})
export type EndpointProbe = z.infer<typeof EndpointProbe>

/** GET -> ProcessLog[]: the recent warnings of a server and of the proxies on its host. */
export const logsPath = '/v1/isthmus/recent-logs'

export const ProcessLog = z.object({ role: z.string(), pid: z.number(), version: z.string(), lines: z.array(z.string()) })
export type ProcessLog = z.infer<typeof ProcessLog>

const metricName = z.string().regex(/^(?:isthmus_proxy|process|nodejs)_\w+$/)
const Families = z.array(
  z.object({
    name: metricName,
    help: z.string(),
    type: z.enum(['counter', 'gauge', 'histogram', 'summary']),
    values: z.array(
      z.object({
        metricName: metricName.optional(),
        labels: z.record(z.string().regex(/^[a-z]\w*$/), z.union([z.string(), z.number()])),
        // JSON has no NaN or infinity.
        value: z.number().catch(Number.NaN),
      }),
    ),
  }),
)
export const MetricsAnswer = z.object({ own: Families, process: Families })

export type MetricsAnswer = z.infer<typeof MetricsAnswer>
