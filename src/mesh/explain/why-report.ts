/**
 * The result of `why`: a decision in steps, each with the data and config entries that it was based on, then the verdict and the operator's
 * next step. The same data serves the API, the command line and a live probe. It contains no secrets, and of request headers only the
 * names.
 */
import * as z from 'zod'
import { type AdviceText, commandsIn, plainText } from '../../lib/text/advice.ts'
import { failureReasons, whyCodes } from '../failures/failure-reasons.ts'

export const whySteps = [
  'source',
  'listener',
  'handshake',
  'rule',
  'token',
  'host',
  'upstream',
  'peering',
  'import',
  'export',
  'chain',
  'route',
  'split',
  'resolver',
  'gateway',
  'endpoints',
  'protocol',
  'tls',
  'trust',
  'intentions',
] as const
export type WhyStepName = (typeof whySteps)[number]

/** A config entry, registration or peering, with the relevant place in it and the index of its last change. */
export const Provenance = z.object({ entry: z.string(), index: z.number().default(0) })
export type Provenance = z.infer<typeof Provenance>

/** The `health` of an endpoint whose checks pass, but cover only its proxy. */
export const noAppCheck = 'passing; the app has no health check'

export const WhyEndpoint = z.object({
  id: z.string(),
  address: z.string(),
  port: z.number().int(),
  healthy: z.boolean().default(false),
  /** The checks that caused the status. */
  health: z.string().default(''),
  /** Set behind a mesh gateway: the key by which a peer's callers name this instance. */
  key: z.string().optional(),
})
export type WhyEndpoint = z.infer<typeof WhyEndpoint>

export const WhyCertificate = z.object({
  subject: z.string(),
  /** Start and end of the validity, in RFC 3339. */
  notBefore: z.string(),
  notAfter: z.string(),
  expired: z.boolean().default(false),
})
export type WhyCertificate = z.infer<typeof WhyCertificate>

/** An intention that was considered. */
export const WhyRule = z.object({
  /** The intention, such as `web => api`. */
  rule: z.string(),
  entry: z.string(),
  index: z.number().default(0),
  precedence: z.number().int().default(0),
  /** This intention applies to the caller. */
  decides: z.boolean().default(false),
  why: z.string().default(''),
  permissions: z
    .array(
      z.object({
        permission: z.number().int(),
        action: z.string(),
        matches: z.boolean().default(false),
        /** This permission decided. */
        decides: z.boolean().default(false),
        why: z.string().default(''),
      }),
    )
    .optional(),
})
export type WhyRule = z.infer<typeof WhyRule>

export const WhyStep = z.object({
  step: z.enum(whySteps),
  state: z.enum(['ok', 'warning', 'failed', 'unknown']),
  /** The problem, if there is one. */
  code: z.enum(whyCodes).optional(),
  text: z.string(),
  /** The target that this step is about, if the chain has several. */
  target: z.string().optional(),
  /** Set on a step about the mesh gateways of the cluster or partition that was asked. */
  isLocalGateway: z.boolean().optional(),
  /** Set if another partition decides, and not a peer. */
  isOfPartition: z.boolean().optional(),
  from: z.array(Provenance).optional(),
  details: z.array(z.string()).optional(),
  endpoints: z.array(WhyEndpoint).optional(),
  certificates: z.array(WhyCertificate).optional(),
  intentions: z.array(WhyRule).optional(),
  /** The local service whose intentions this step applies. After a route or split, that is not the called one. */
  intentionsOf: z.string().optional(),
  next: z.string().optional(),
  /** Set if `next` is about a share, and so also suits a host of `isthmus up`. */
  isNextForShare: z.boolean().optional(),
})
/** A step before `settle` puts it in a report. */
export type WhyStep = Omit<z.infer<typeof WhyStep>, 'next'> & { next?: AdviceText | undefined }

/** Data for a live probe: where the app dials, and the expected identities on the path. */
export const WhyProbe = z.object({
  listen: z.object({ address: z.string(), port: z.number().int(), socketPath: z.string().optional() }),
  protocol: z.string(),
  /** The caller runs in a pod, so `listen` cannot be reached from elsewhere. */
  isFromPod: z.boolean().optional(),
  targets: z
    .array(
      z.object({
        target: z.string(),
        peer: z.string().default(''),
        sni: z.string(),
        spiffeIds: z.array(z.string()).default([]),
        trustDomain: z.string().default(''),
        rootPems: z.array(z.string()).default([]),
        endpoints: z.array(WhyEndpoint).default([]),
        /** True if the endpoints are a peer's gateways, which are dialled through the egress proxy if there is one. */
        leavesCluster: z.boolean().optional(),
        /** The address at which the target's sidecar dials the app, if there is only one. */
        app: z.string().optional(),
      }),
    )
    .default([]),
})
export type WhyProbe = z.infer<typeof WhyProbe>

/**
 * `allow`, `deny`: the decision of the called side. `unreachable`: the call does not get there. `unknown`: another cluster decides.
 * `depends`: the targets of a split differ.
 */
export const verdicts = ['allow', 'deny', 'unreachable', 'unknown', 'depends'] as const
export type Verdict = (typeof verdicts)[number]

export const WhyReport = z.object({
  source: z.string(),
  /** The called service. For a URL at a gateway, it is the service of the matching rule, or `origin` if there is not exactly one. */
  destination: z.string(),
  /** Scheme, host and port of a URL at a gateway. */
  origin: z.string().optional(),
  /** The request in question. It has only the names of the headers, not their values. */
  request: z.object({ method: z.string(), path: z.string(), headers: z.array(z.string()).optional() }),
  verdict: z.enum(verdicts),
  /** The problem of the step that decided. */
  code: z.enum(whyCodes).optional(),
  text: z.string(),
  next: z.string().optional(),
  /** The words of the commands in `next` (lib/text/advice.ts). */
  commands: z.array(z.array(z.string())).optional(),
  steps: z.array(WhyStep),
  probe: WhyProbe.optional(),
})
export type WhyReport = z.infer<typeof WhyReport>

/** A service; without `peer`, in the local cluster. */
export interface ServiceName {
  service: string
  peer: string
  /** Set for a service in another admin partition. */
  partition?: string | undefined
}

/**
 * Parses `api`, `api@west` or `team-b/default/api`; undefined if the text is none of them. The result may name the local partition: see
 * `relativeTo`.
 */
export function parseServiceName(text: string): ServiceName | undefined {
  const [, partition, name] = /^([^/@]+)\/default\/([^/]+)$/.exec(text) ?? []
  if (name !== undefined) return name.includes('@') ? undefined : { service: name, peer: '', partition: partition!.toLowerCase() }
  const parts = text.split('@')
  const [service = '', peer = ''] = parts
  if (service === '' || parts.length > 2 || (parts.length === 2 && peer === '')) return undefined
  return { service, peer: peer.toLowerCase() }
}

function verdictOf(steps: readonly WhyStep[]): { verdict: Verdict; decisive: WhyStep | undefined } {
  const failed = steps.find(({ state }) => state === 'failed')
  if (failed !== undefined) return { verdict: failureReasons.get(failed.code!)?.denial ? 'deny' : 'unreachable', decisive: failed }
  const unknown = steps.find(({ state }) => state === 'unknown')
  // A fault that is known here takes precedence over a step that only the other side can decide.
  const down = steps.find(
    ({ step, code }) =>
      code === 'sidecar-down' ||
      code === 'peering-stale' ||
      code === 'endpoint-unreachable' ||
      (step === 'handshake' && code !== undefined),
  )
  if (unknown !== undefined) return { verdict: 'unknown', decisive: down ?? unknown }
  return { verdict: 'allow', decisive: steps.find(({ state }) => state === 'warning') ?? steps.at(-1) }
}

/** Builds the report from the steps: the first failed step decides the verdict. With several targets, each gets its own verdict. */
export function settle(
  question: Pick<WhyReport, 'source' | 'destination' | 'origin' | 'request'>,
  steps: WhyStep[],
  probe?: WhyProbe,
): WhyReport {
  const targets = new Set(steps.flatMap(({ target }) => target ?? []))
  const each = [...targets].map(target => verdictOf(steps.filter(step => step.target === undefined || step.target === target)))
  const found = each.length === 0 ? [verdictOf(steps)] : each
  const { verdict, decisive } = found[0]!
  const plainSteps = steps.map(({ next, ...step }) => ({ ...step, ...(next && { next: plainText(next) }) }))
  const report = { ...question, steps: plainSteps, ...(probe ? { probe } : {}) }
  if (found.some(other => other.verdict !== verdict)) {
    const list = [...targets].map((target, i) => `${target}: ${found[i]!.verdict}`).join(', ')
    return { ...report, verdict: 'depends', text: `it depends on where the split sends the request: ${list}` }
  }
  const { code, next = '', text = '' } = decisive ?? {}
  const commands = commandsIn(next)
  return { ...report, verdict, text, ...(code ? { code } : {}), ...(next ? { next: plainText(next) } : {}), ...(commands && { commands }) }
}
