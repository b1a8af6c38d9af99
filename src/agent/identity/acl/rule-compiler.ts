/** Compiles the rules of a token into an `Authorizer`, once for each distinct set of policies. Servers and client agents both use it. */
import { createHash } from 'node:crypto'
import type { Authorizer } from '../../../mesh/acl/authorizer.ts'
import { compileRules, type DefaultPolicy } from '../../../mesh/acl/compile-rules.ts'
import { parseRules, type ParsedRules } from '../../../mesh/acl/rules.ts'

/** The rules of one policy or identity. Equal keys mean equal rules. */
export interface RuleSource {
  key: string
  text: string
  /** Returns the parsed rules, which may be cached. */
  rules: () => ParsedRules
}

export function ruleSource(key: string, text: string): RuleSource {
  return { key, text, rules: () => parseRules(text) }
}

/** Permissions of an agent's recovery token: the agent itself, and reading nodes. */
export function recoverySource(node: string): RuleSource {
  return ruleSource(`recovery ${node}`, `agent ${JSON.stringify(node)} { policy = "write" } node_prefix "" { policy = "read" }`)
}

/** Maximum number of cached authorizers. Tokens with the same policies share one. */
const maxCompiled = 4096

export class RuleCompiler {
  readonly #compiled = new Map<string, Authorizer>()

  /** The caller must check first that every source parses: one that does not is skipped here, although it may contain denials. */
  compile(sources: readonly RuleSource[], defaultPolicy: DefaultPolicy): Authorizer {
    const unique = new Map(sources.map(each => [each.key, each]))
    const id = createHash('sha256')
      .update(JSON.stringify([defaultPolicy, ...[...unique.keys()].sort()]))
      .digest('base64')
    const known = this.#compiled.get(id)
    if (known) return known
    const policies = [...unique.values()].flatMap(each => {
      const parsed = each.rules()
      return parsed.ok ? [parsed.rules] : []
    })
    const authorizer = compileRules(id, policies, defaultPolicy)
    if (this.#compiled.size >= maxCompiled) this.#compiled.delete(this.#compiled.keys().next().value!)
    this.#compiled.set(id, authorizer)
    return authorizer
  }
}
