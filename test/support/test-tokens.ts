/**
 * Tokens for tests, with policies as rules in HCL. Like a real token with its record, each depends on a key in the store, so that a change of it wakes blocking
 * queries.
 */
import { compileRules } from '../../src/mesh/acl/compile-rules.ts'
import { parseRules } from '../../src/mesh/acl/rules.ts'
import { anonymousAccessorId, denyAllAuthorizer, managementAuthorizer, type Authorizer } from '../../src/mesh/acl/authorizer.ts'
import type { Resolved, Resolver } from '../../src/agent/identity/acl/resolver.ts'
import type { ServerParts } from '../../src/agent/apis/http/parts.ts'
import { MeshError } from '../../src/lib/errors.ts'

export const root = 'root'

export class TestTokens implements Resolver {
  readonly mode = 'enforce'
  readonly deniesByDefault = true
  readonly #agent: Pick<ServerParts, 'kv' | 'tables'>
  readonly #tokens = new Map<string, Authorizer>([
    [root, managementAuthorizer],
    ['', denyAllAuthorizer],
  ])

  constructor(agent: Pick<ServerParts, 'kv' | 'tables'>) {
    this.#agent = agent
  }

  noteDenied(): void {}

  resolve(secretId: string): Resolved | MeshError {
    const authorizer = this.#tokens.get(secretId)
    if (authorizer === undefined) return new MeshError('permission-denied', 'ACL not found')
    const { topics } = this.#agent.tables.kv(keyOf(secretId))
    return { authorizer, accessorId: secretId === '' ? anonymousAccessorId : `accessor-of-${secretId}`, topics }
  }

  /** Changes the rules of a token. Resolves when blocking queries have been woken. */
  async set(secretId: string, rules: string): Promise<void> {
    this.#tokens.set(secretId, authorizerOf(rules))
    await this.#agent.kv.put(keyOf(secretId), Buffer.from(rules), {})
  }

  async revoke(secretId: string): Promise<void> {
    this.#tokens.delete(secretId)
    await this.#agent.kv.put(keyOf(secretId), Buffer.from('revoked'), {})
  }
}

export function authorizerOf(rules: string): Authorizer {
  const parsed = parseRules(rules)
  if (!parsed.ok) throw new Error(`${parsed.problem} in ${rules}`)
  return compileRules(rules, [parsed.rules], 'deny')
}

function keyOf(secretId: string): string {
  return `test-tokens/${secretId}`
}

/** Enables ACLs in an agent that was started without. */
export function withTokens(agent: { parts: ServerParts }): TestTokens {
  const tokens = new TestTokens(agent.parts)
  agent.parts.resolver = tokens
  return tokens
}
