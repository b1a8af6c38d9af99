/**
 * Sends client agents the rules of tokens, so that they authorize requests to their own API as this server does. A query may block until a
 * change, so a revoked token is refused there at once. The denials of those agents are added to this server's report.
 */
import { createHash } from 'node:crypto'
import type { Clock } from '../../../lib/clock.ts'
import { MeshError } from '../../../lib/errors.ts'
import type { Permission } from '../../../mesh/acl/permission.ts'
import { nodeApi } from '../../../wire/cluster/node-link.ts'
import { type ClusterAcl, DeniedRequests, type TokenAnswer, TokenQuestion, type TokenRules } from '../../../wire/cluster/token-rules.ts'
import type { AccessControl } from '../../identity/acl/access-control.ts'
import { aclModeTopic } from '../../identity/acl/acl-tables.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import { asJson, parsed } from './call-body.ts'
import type { NodeCall } from './joined-node.ts'

export type Acl = Pick<AccessControl, 'mode' | 'defaultIntentionPolicy' | 'hasLoopbackDns' | 'denials'> & {
  resolver: Pick<AccessControl['resolver'], 'defaultPolicy' | 'rulesOf' | 'learn'>
}

/** Returns the handlers of the ACL calls, by path. */
export function accessCalls(acl: Acl, tables: Pick<Tables, 'revision' | 'waitFor'>, clock: Clock): Record<string, NodeCall> {
  return { [nodeApi.token]: answerTokens(acl, tables, clock), [nodeApi.denied]: noteDenied(acl) }
}

/** Answers `nodeApi.token`. */
function answerTokens(acl: Acl, tables: Pick<Tables, 'revision' | 'waitFor'>, clock: Clock): NodeCall {
  return async (body, _from, signal) => {
    const question = parsed(TokenQuestion, body)
    const untilMs = performance.now() + question.waitMs
    for (const { secret } of question.tokens) await acl.resolver.learn?.(secret)
    for (;;) {
      const { answer, topics } = answerNow(acl, question)
      const leftMs = untilMs - performance.now()
      if (leftMs <= 0 || signal.aborted || hasNews(question, answer))
        return asJson({ ...answer, nowMs: clock.nowMs() } satisfies TokenAnswer)
      await tables.waitFor(topics, tables.revision, leftMs, signal)
    }
  }
}

/** Answers `nodeApi.denied`. */
function noteDenied({ denials }: Pick<Acl, 'denials'>): NodeCall {
  return async (body, { name, id }) => {
    for (const { accessorId, from, request, permission, isDenied, count } of parsed(DeniedRequests, body).denials) {
      const permissions = permission ? [permission as Permission] : []
      denials.note({ accessorId, from: `${from} on ${name || id}`, request }, permissions, isDenied, count)
    }
    return asJson({})
  }
}

function answerNow(acl: Acl, question: TokenQuestion): { answer: TokenAnswer; topics: string[] } {
  const { mode, defaultIntentionPolicy, hasLoopbackDns, resolver } = acl
  const { defaultPolicy } = resolver
  const topics = new Set([aclModeTopic])
  const tokens = question.tokens.map(({ secret, version }) => {
    const rules = rulesOf(secret, defaultPolicy, resolver, topics)
    return version !== '' && rules.version === version ? null : rules
  })
  const cluster = { mode, defaultPolicy, defaultIntentionPolicy, ...(hasLoopbackDns && { hasLoopbackDns }) }
  return { answer: { cluster, tokens }, topics: [...topics] }
}

function rulesOf(secret: string, defaultPolicy: string, resolver: Acl['resolver'], topics: Set<string>): TokenRules {
  const found = resolver.rulesOf(secret)
  if (found instanceof MeshError) return { version: '', accessorId: '', rules: [], refusal: found.message }
  const { accessorId, sources, expirationTime } = found
  for (const topic of found.topics) topics.add(topic)
  const rules = sources.map(({ key, text }) => ({ key, text }))
  const version = digestOf([accessorId, expirationTime, defaultPolicy, ...rules.map(each => each.key)])
  return { version, accessorId, rules, ...(expirationTime && { expirationTime }) }
}

function hasNews({ cluster }: TokenQuestion, answer: TokenAnswer): boolean {
  const isSame = (name: keyof ClusterAcl) => cluster?.[name] === answer.cluster[name]
  return !isSame('mode') || !isSame('defaultPolicy') || !isSame('defaultIntentionPolicy') || answer.tokens.some(each => each !== null)
}

function digestOf(parts: readonly unknown[]): string {
  return createHash('sha256').update(JSON.stringify(parts)).digest('base64')
}
