/**
 * Auth methods, binding rules and logins. The token of a login is deleted by a logout, when it expires, or with its auth method. A deleted auth
 * method cannot create tokens.
 */
import { randomUUID } from 'node:crypto'
import { refineActor } from '../../lib/actor.ts'
import { redacted } from '../../state/audit/redact.ts'
import type { KeyFailure } from '../../../wire/jwt/key-refresher.ts'
import type { Clock } from '../../../lib/clock.ts'
import { formatDuration } from '../../../lib/duration.ts'
import { MeshError } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import { isSameJson } from '../../../lib/collections/same-json.ts'
import { bindingRuleProblem, bindingsOf, type Identity, type IdentityShape } from '../../../mesh/acl/binding.ts'
import { isAuthMethodName, isUuid } from '../../../mesh/acl/names.ts'
import { AclToken, type AuthMethod, type BindingRule } from '../../../mesh/acl/records.ts'
import { commit, putRecord, unchanged, type Proposal } from '../../state/catalog/commit.ts'
import { keys } from '../../state/catalog/keys.ts'
import type { Reading, Tables } from '../../state/catalog/tables/tables.ts'
import type { Op, Store } from '../../state/store/store.ts'
import type { AclTables } from './acl-tables.ts'
import { invalid } from './grants.ts'
import { JwtLogin } from './jwt-login.ts'
import { KubernetesLogin } from './kubernetes-login.ts'
import { badId } from './policies.ts'
import { tokenTtl, type Tokens } from './tokens.ts'

/** Identifies callers by the tokens of one auth method. */
export interface Authenticator extends IdentityShape {
  /** Throws if no login could succeed. */
  check(): Promise<void>
  /** Verifies the bearer token and returns the caller's identity. `meta` comes from the login request, and is not authenticated. */
  identify(token: string, meta: LoginRequest['meta']): Promise<Identity>
  close?(): void
}

const authenticators = { jwt: JwtLogin, kubernetes: KubernetesLogin } as const
type AuthMethodType = keyof typeof authenticators
const types = Object.keys(authenticators) as AuthMethodType[]

export interface LoginRequest {
  authMethod: string
  bearerToken: string
  meta: Record<string, string>
}

export interface LoginsOptions {
  store: Store
  tables: Tables
  records: AclTables
  tokens: Tokens
  datacenter: string
  clock: Clock
  logger: Logger
}

/**
 * The error for an unknown auth method. An unknown partition gets the same error, so that an unauthenticated caller cannot learn which
 * partitions exist.
 */
export function unknownLogin(): MeshError {
  return new MeshError('permission-denied', 'ACL not found: auth method not found in this partition')
}

export class Logins {
  /** Authenticators that the server provides, by the method's name in lower case. The `Config` of such a method is ignored. */
  readonly builtIn = new Map<string, Authenticator>()
  readonly keyFailures = new Set<KeyFailure>()
  readonly #options: LoginsOptions
  /** Cached authenticators, by the method's name in lower case. */
  readonly #authenticators = new Map<string, { method: AuthMethod; authenticator: Authenticator }>()

  constructor(options: LoginsOptions) {
    this.#options = options
  }

  methods(): Reading<AuthMethod[]> {
    return this.#options.records.authMethods.list()
  }

  method(name: string): Reading<AuthMethod | undefined> {
    return this.#options.records.authMethods.get(name)
  }

  rules(method = ''): Reading<BindingRule[]> {
    const reading = this.#options.records.bindingRules.list()
    return { ...reading, value: reading.value.filter(each => method === '' || isSame(each.authMethod, method)) }
  }

  rule(id: string): Reading<BindingRule | undefined> {
    if (id.length !== 36) throw badId('binding rule')
    return this.#options.records.bindingRules.get(id)
  }

  async writeMethod(request: AuthMethod): Promise<AuthMethod> {
    const { name, maxTokenTtlMs: ttl = 0, tokenLocality = '' } = request
    if (name === '') throw invalid('Invalid Auth Method: no Name is set')
    if (!isAuthMethodName(name)) throw invalid("Invalid Auth Method: invalid Name. Only alphanumeric characters, '-' and '_' are allowed")
    const type = request.type || (this.method(name).value?.type ?? '')
    const known = types.find(each => each === type)
    if (known === undefined) throw invalid(`Invalid Auth Method: Type should be one of: [${types.join(' ')}]`)
    const length = `MaxTokenTTL ${formatDuration(ttl)}`
    if (ttl > tokenTtl.maxMs) throw invalid(`${length} cannot be more than ${formatDuration(tokenTtl.maxMs)}`)
    if (ttl !== 0 && ttl < tokenTtl.minMs) throw invalid(`${length} cannot be less than ${formatDuration(tokenTtl.minMs)}`)
    if (!['', 'local', 'global'].includes(tokenLocality))
      throw invalid("Invalid Auth Method: TokenLocality should be one of 'local' or 'global'")
    const method = { ...request, type }
    if (!this.builtIn.has(name.toLowerCase())) await new authenticators[known](method, { ...this.#options, isCurrent: () => false }).check()
    const { store, tables } = this.#options
    await commit(store, tables, (): Proposal<void> => {
      const current = this.method(name).value
      if (current && current.type !== type) throw invalid('the Type field of an Auth Method is immutable')
      const key = keys.aclAuthMethod(name)
      return { result: undefined, ops: [putRecord(key, method)], compare: [unchanged(key, current)] }
    })
    return this.method(name).value ?? method
  }

  /** Also deletes its binding rules and all tokens of its logins. Returns false if there is no such method. */
  async deleteMethod(name: string): Promise<boolean> {
    const { store, tables, tokens } = this.#options
    const deleted = await commit(store, tables, (): Proposal<boolean> => {
      const current = this.method(name).value
      if (!current) return { result: false }
      const key = keys.aclAuthMethod(name)
      const rules = this.rules(name).value.map(({ id }): Op => ({ op: 'delete', key: keys.aclBindingRule(id) }))
      return { result: true, ops: [{ op: 'delete', key }, ...rules], compare: [unchanged(key, current)] }
    })
    // The method is gone, so no new tokens are created meanwhile.
    if (deleted) await Promise.all(tokens.list({ authMethod: name }).value.map(({ accessorId }) => tokens.delete(accessorId)))
    return deleted
  }

  async writeRule(request: BindingRule): Promise<BindingRule> {
    const { store, tables } = this.#options
    const id = request.id.toLowerCase() || randomUUID()
    if (!isUuid(id)) throw invalid('Binding Rule ID invalid UUID')
    await commit(store, tables, (): Proposal<void> => {
      const current = request.id === '' ? undefined : this.rule(id).value
      if (request.id !== '' && !current) throw invalid(`cannot find binding rule ${id}`)
      const authMethod = request.authMethod || (current?.authMethod ?? '')
      if (current && !isSame(current.authMethod, authMethod)) throw invalid('the AuthMethod field of an Binding Rule is immutable')
      if (authMethod === '') throw invalid('Invalid Binding Rule: no AuthMethod is set')
      const method = this.method(authMethod).value
      if (!method) throw invalid(`cannot find auth method with name ${JSON.stringify(authMethod)}`)
      const problem = bindingRuleProblem(request, this.#authenticator(method))
      if (problem !== undefined) throw invalid(problem)
      const key = keys.aclBindingRule(id)
      const compare = [unchanged(key, current), unchanged(keys.aclAuthMethod(authMethod), method)]
      return { result: undefined, ops: [putRecord(key, { ...request, id, authMethod: method.name })], compare }
    })
    return this.rule(id).value ?? { ...request, id }
  }

  /** Returns false if there is no such rule. */
  async deleteRule(id: string): Promise<boolean> {
    const { store, tables } = this.#options
    return commit(store, tables, (): Proposal<boolean> => {
      const current = this.rule(id).value
      const key = keys.aclBindingRule(id)
      return current ? { result: true, ops: [{ op: 'delete', key }], compare: [unchanged(key, current)] } : { result: false }
    })
  }

  async login({ authMethod, bearerToken, meta: given }: LoginRequest): Promise<AclToken> {
    const method = this.method(authMethod).value
    const { records, tokens, datacenter, logger } = this.#options
    if (!method && records !== records.cluster) throw unknownLogin()
    if (!method) throw new MeshError('permission-denied', `ACL not found: auth method ${JSON.stringify(authMethod)} not found`)
    const authenticator = this.#authenticator(method)
    const identity = await authenticator.identify(bearerToken.trim(), given)
    // The auth method may have changed while the login waited for keys, and may no longer trust those keys.
    if (!this.#isCurrent(method)) throw new MeshError('permission-denied', 'Permission denied: the auth method has changed; log in again')
    const bound = bindingsOf(this.rules(method.name).value, authenticator, identity)
    // The response does not reveal the binding rules. The log names the reason for the operator.
    const refused = (why: string) => logger.warn({ authMethod: method.name, variables: identity.variables, why }, 'login refused')
    if (!bound.ok) {
      refused(bound.problem)
      throw new MeshError('permission-denied', `Permission denied: ${bound.problem}`)
    }
    const named = (type: string) => bound.bindings.filter(each => each.type === type).map(each => each.name)
    const roles = named('role').flatMap(name => records.roleNamed(name) ?? [])
    const grants = {
      serviceIdentities: named('service').map(serviceName => ({ serviceName })),
      nodeIdentities: named('node').map(nodeName => ({ nodeName, datacenter })),
      roles: roles.map(({ id, name }) => ({ id, name })),
      policies: named('policy').flatMap(name => (records.policyNamed(name) ? { name } : [])),
      templatedPolicies: bound.bindings
        .filter(each => each.type === 'templated-policy')
        .map(each => ({ templateName: each.name, templateVariables: each.variables })),
    }
    if (Object.values(grants).every(each => each.length === 0)) {
      const missing = ['role', 'policy']
        .filter(type => named(type).length > 0)
        .map(type => `no ${type} is named ${named(type).join(' or ')}`)
      refused(missing.join(', and ') || 'no binding rule of the auth method matches')
      throw new MeshError('permission-denied', 'Permission denied')
    }
    const meta = identity.meta ?? given
    const about = Object.keys(meta).length === 0 ? '' : `: ${JSON.stringify(meta)}`
    const request = AclToken.parse({
      ...grants,
      description: `token created via login${about}`,
      loginMeta: identity.meta,
      local: method.tokenLocality !== 'global',
      expirationTtlMs: method.maxTokenTtlMs,
    })
    const claims = Object.entries(redacted(identity.variables) as object).map(([name, value]) => `${name}=${value}`)
    refineActor({ name: `auth method ${method.name}${claims.length > 0 ? ` (${claims.join(', ')})` : ''}` })
    return tokens.create(request, method.name)
  }

  /** Deletes the token, which must come from a login. */
  async logout(secretId: string): Promise<void> {
    const token = this.#options.records.token(secretId)
    if (!token) throw new MeshError('permission-denied', 'ACL not found')
    if (!token.authMethod) throw new MeshError('permission-denied', "Permission denied: token wasn't created via login")
    await this.#options.tokens.delete(token.accessorId)
  }

  close(): void {
    for (const { authenticator } of this.#authenticators.values()) authenticator.close?.()
  }

  #isCurrent({ name, type, config }: AuthMethod): boolean {
    const stored = this.method(name).value
    return stored?.type === type && isSameJson(stored.config, config)
  }

  /** Returns the cached authenticator of a method. Closes and evicts it if any server has changed or deleted the method. */
  #cached(name: string): Authenticator | undefined {
    const known = this.#authenticators.get(name.toLowerCase())
    if (known && this.#isCurrent(known.method)) return known.authenticator
    known?.authenticator.close?.()
    this.#authenticators.delete(name.toLowerCase())
    return undefined
  }

  #authenticator(method: AuthMethod): Authenticator {
    const known = this.builtIn.get(method.name.toLowerCase()) ?? this.#cached(method.name)
    if (known) return known
    const type = types.find(each => each === method.type)
    if (type === undefined) {
      throw new MeshError(
        'permission-denied',
        `Permission denied: auth method ${JSON.stringify(method.name)} cannot be read; delete and recreate it`,
      )
    }
    const isCurrent = () => this.#cached(method.name) === authenticator
    const authenticator: Authenticator = new authenticators[type](method, { ...this.#options, isCurrent, failures: this.keyFailures })
    this.#authenticators.set(method.name.toLowerCase(), { method, authenticator })
    return authenticator
  }
}

function isSame(a: string, b: string): boolean {
  return a.toLowerCase() === b.toLowerCase()
}
