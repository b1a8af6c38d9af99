/**
 * Test cases for intentions and routes (`isthmus intention test`), compared with what the entries decide. Errors of all cases are reported
 * together. Unknown fields are refused, so that no expectation is ignored.
 */
import * as z from 'zod'
import type { TokenReader } from '../authorization/jwt.ts'
import { requestFacts } from '../routing/forwarded.ts'
import type { Outcome, OutcomeCall, TargetOutcome } from './outcome.ts'
import { byteString } from '../match/path.ts'
import type { RouteFacts } from '../match/http-facts.ts'
import { parseServiceName, type ServiceName } from './why-report.ts'
import { shown } from '../names/service-name.ts'
import { EntryDocument } from '../validation/entry-document.ts'

export const caseLimits = { cases: 10_000 } as const

const name = z.string().transform((text, issues): ServiceName => {
  const parsed = parseServiceName(text)
  if (parsed !== undefined) return parsed
  issues.addIssue({ code: 'custom', message: `${JSON.stringify(text)} is not a service: write SERVICE, or SERVICE@PEER` })
  return z.NEVER
})

const Case = z.strictObject({
  name: z.string().optional(),
  source: name,
  destination: name,
  method: z.string().default('GET'),
  path: z
    .string()
    .regex(/^(?:\/|\*$)/, 'begins with a slash')
    .default('/'),
  headers: z.record(z.string(), z.union([z.string(), z.number(), z.boolean()]).transform(String)).default({}),
  /** Claims by provider name, instead of a real token in the headers. */
  claims: z.record(z.string(), z.record(z.string(), z.unknown())).default({}),
  expect: z.enum(['allow', 'deny', 'unreachable', 'unknown']).optional(),
  /** Expected intention, such as `web => api`. */
  rule: z.string().optional(),
  permission: z.number().int().optional(),
  /** Expected route, such as `service-router/api[0]`. */
  route: z.string().optional(),
  /** A target that must be among the possible ones, such as `api`, `api (v2)` or `api@west`. */
  target: z.string().optional(),
})
export type IntentionCase = z.infer<typeof Case>

export const CaseFile = z.strictObject({
  datacenter: z.string().default('dc1'),
  /** The partition that `entries` belong to. */
  partition: z.string().optional(),
  default: z.enum(['allow', 'deny']).optional(),
  /** Config entries to test. If given, no agent is asked. */
  entries: z.array(EntryDocument).optional(),
  cases: z.array(Case).min(1).max(caseLimits.cases),
})
export type CaseFile = z.infer<typeof CaseFile>

export function parseCases(document: unknown): { ok: true; file: CaseFile } | { ok: false; problems: string[] } {
  const parsed = CaseFile.safeParse(document)
  if (parsed.success) return { ok: true, file: parsed.data }
  return { ok: false, problems: parsed.error.issues.map(({ path, message }) => `${path.join('.')}: ${message}`) }
}

export function titleOf({ name: given, source, destination, method, path }: IntentionCase): string {
  return given ?? `${shown(source)} -> ${shown(destination)} ${method} ${path}`
}

/** `tokens` reads real tokens. Claims of the case take precedence. */
export function callOf(
  { source, destination, method, path, headers, claims }: IntentionCase,
  tokens: (request: RouteFacts) => TokenReader,
): OutcomeCall {
  const request = requestFacts(method.toUpperCase(), byteString(path), Object.entries(headers))
  const real = tokens(request)
  const given: TokenReader = {
    claims: provider => (Object.hasOwn(claims, provider) ? claims[provider] : real.claims(provider)),
  }
  return { source, destination, request, tokens: given }
}

/** The expectations that are not met; empty on success. */
export function differences({ expect, rule, permission, route, target }: IntentionCase, outcome: Outcome): string[] {
  const found: string[] = []
  const compare = (field: string, wanted: string | undefined, got: string, more = '') => {
    if (wanted !== undefined && wanted !== got) found.push(`${field}: expected ${wanted}, got ${got === '' ? 'none' : got}${more}`)
  }
  compare('outcome', expect, outcome.verdict, ` (${outcome.text})`)
  compare('route', route, outcome.route)
  const all = (of: (each: TargetOutcome) => string) => [...new Set(outcome.targets.map(of))].join(' | ')
  compare(
    'rule',
    rule,
    all(each => each.rule),
  )
  compare(
    'permission',
    permission?.toString(),
    all(each => each.permission?.toString() ?? ''),
  )
  if (target !== undefined && !outcome.targets.some(each => each.target === target))
    compare(
      'target',
      target,
      all(each => each.target),
    )
  return found
}
