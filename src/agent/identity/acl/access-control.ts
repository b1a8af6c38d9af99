/**
 * Assembles the ACL components of a server, and bootstraps the cluster's first management token. The built-in policies and the anonymous
 * token are written at each start and after each restore, so that they exist even if the restored archive lacks them.
 */
import { randomUUID } from 'node:crypto'
import { readFileSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { MeshError, messageOf } from '../../../lib/errors.ts'
import { anonymousAccessorId } from '../../../mesh/acl/authorizer.ts'
import { builtinPolicies, managementPolicyId } from '../../../mesh/acl/builtin-policies.ts'
import { isUuid } from '../../../mesh/acl/names.ts'
import { isGranted, type Permission } from '../../../mesh/acl/permission.ts'
import type { AclToken } from '../../../mesh/acl/records.ts'
import { initialTokenDescription, serverTokenDescription } from '../../../mesh/acl/server-token.ts'
import type { AclMode, AclSettings } from '../../../mesh/acl/settings.ts'
import { commit, isSameRecord, putRecord, unchanged, type Proposal } from '../../state/catalog/commit.ts'
import { keys } from '../../state/catalog/keys.ts'
import type { SealedStore } from '../../state/store/sealed-store.ts'
import { aclModeTopic, isExpired, storedDigest } from './acl-tables.ts'
import type { AgentAccess } from './agent-access.ts'
import { AgentTokenCheck } from './agent-token-check.ts'
import { AgentTokens } from './agent-tokens.ts'
import { contentHash, invalid } from './grants.ts'
import { PartitionAccess, type PartitionAccessOptions } from './partition-access.ts'

export interface AccessControlOptions extends PartitionAccessOptions {
  store: SealedStore
  /** The non-loopback address on which only ACLs keep other hosts out, if there is one (`needsAcls` of the configuration). */
  openAddress: string | undefined
  /** `secure = true`: the agent enforces ACLs, and registers the services of its configuration with its own management token. */
  secure?: boolean
  dataDir: string | undefined
}

const resetFile = 'acl-bootstrap-reset'

export class AccessControl extends PartitionAccess implements AgentAccess {
  readonly #options: AccessControlOptions
  readonly agentTokens: AgentTokens
  readonly #ownTokens: AgentTokenCheck

  constructor(options: AccessControlOptions) {
    const agentTokens = new AgentTokens(options.settings, options.dataDir, options.store.seal)
    super(options, agentTokens)
    this.#options = options
    this.agentTokens = agentTokens
    this.#ownTokens = new AgentTokenCheck({ ...options, agentTokens, resolver: this.resolver })
  }

  /** True if some unexpired token has `acl:write`. Without such a token, only the bootstrap reset file can restore access. */
  get isManaged(): boolean {
    const { records, clock } = this.#options
    const manages = (token: AclToken) =>
      !isExpired(token, clock.nowMs()) && this.resolver.authorizerOf(token.accessorId)?.allows('acl', 'write') === true
    const first = records.tokens.get(records.bootstrapped()?.accessorId ?? '').value
    return (first !== undefined && manages(first)) || records.tokens.find(manages) !== undefined
  }

  #isOpen = false
  #subscription: { close(): void } | undefined

  /** Applies the ACL mode and writes the built-in records. Call it at startup, and again after each restore. */
  async start(): Promise<void> {
    this.agentTokens.sealAgain()
    await this.#adoptMode()
    if (this.mode !== 'off') await this.#keepFirstRecords()
    await this.tokens.start()
    this.#subscription ??= this.#options.tables.subscribe(
      () => ['acl-token', 'acl-policy', 'acl-role', aclModeTopic],
      () => {
        this.denials.followMode()
        this.#checkOwnTokens()
      },
    )
    this.denials.followMode()
    this.#checkOwnTokens()
    this.#warnOfReplaced()
  }

  #warnOfReplaced(): void {
    const tokens = this.agentTokens.replaced
    if (tokens.length === 0) return
    const text =
      'agent tokens in the configuration are ignored: tokens persisted by isthmus acl set-agent-token take precedence; change them with that command'
    this.#options.logger.warn({ names: tokens }, text)
  }

  /**
   * Reconciles the configuration with the stored ACL mode. `acl.enabled` sets the mode only in a cluster that has none; afterwards the
   * stored mode takes precedence. The default policy is stored with the mode, and applies if the configuration has no `acl.default_policy`.
   */
  async #adoptMode(): Promise<void> {
    const { records, logger, openAddress } = this.#options
    const { enabled, defaultPolicy } = this.settings
    const kept = records.defaultPolicy
    if (records.mode === undefined && enabled) {
      await this.#writeMode('enforce')
      const cause = this.#options.secure ? 'secure mode' : 'acl.enabled = true'
      logger.warn({ defaultPolicy: this.resolver.defaultPolicy }, `${cause}: ACLs are enforced in this cluster from now on`)
    } else if (this.mode !== 'off' && kept !== this.resolver.defaultPolicy) {
      await this.#writeMode(this.mode)
      if (kept !== undefined) logger.warn({ before: kept, defaultPolicy }, 'the default policy of ACLs was changed by acl.default_policy')
    } else if (this.mode !== 'off' && defaultPolicy === undefined && kept === 'deny') {
      logger.warn({ mode: this.mode, defaultPolicy: kept }, 'the configuration has no acl.default_policy; the stored policy applies')
    }
    if (this.#mustEnforce && this.mode !== 'enforce') {
      throw new MeshError(
        'invalid',
        `secure mode enforces ACLs, and the ACL mode of this cluster is ${this.mode}; start the agent with secure = false, run ${this.#stepsToEnforce}, and start it as before`,
      )
    }
    if (enabled !== undefined && enabled !== (this.mode !== 'off')) {
      const wanted = enabled ? 'enforce' : 'off'
      const facts = { mode: this.mode, configured: `acl.enabled = ${enabled}` }
      logger.warn(facts, `the ACL mode of the cluster overrides acl.enabled; to change it: isthmus acl mode ${wanted}`)
    }
    if (openAddress === undefined) return
    const reason = `${openAddress} is not a loopback address`
    if (this.mode !== 'enforce') {
      throw new MeshError(
        'invalid',
        `${reason}, and the ACL mode of this cluster is ${this.mode}: anyone who reaches it could control this cluster; start with loopback addresses, run ${this.#stepsToEnforce}, and start again`,
      )
    }
    if (this.resolver.defaultPolicy !== 'deny') {
      throw new MeshError(
        'invalid',
        `${reason}, and the ACLs of this cluster allow by default: anyone who reaches it could control this cluster; set acl { default_policy = "deny" }`,
      )
    }
  }

  /** The commands that change the current ACL mode to `enforce`, as text for error messages. */
  get #stepsToEnforce(): string {
    const report = this.mode === 'off' ? '"isthmus acl mode report", ' : ''
    return `${this.isBootstrapped ? '' : `${report}"isthmus acl bootstrap", `}"isthmus acl mode enforce"`
  }

  /** True if `secure = true` requires the mode `enforce`. An explicit `acl.enabled = false` overrides that. */
  get #mustEnforce(): boolean {
    return this.#options.secure === true && this.settings.enabled === true
  }

  async setMode(mode: AclMode): Promise<void> {
    const { openAddress, logger } = this.#options
    if (mode === this.mode) return
    if (mode !== 'enforce' && openAddress !== undefined) {
      throw invalid(
        `the agent listens on ${openAddress}, where only ACLs keep others out; set loopback addresses or allow_unauthenticated_clients and restart it first`,
      )
    }
    if (mode !== 'enforce' && this.#mustEnforce) {
      throw invalid(
        'the agent runs in secure mode, which enforces ACLs; set secure = false, or acl { enabled = false } to keep HTTPS, and restart it first',
      )
    }
    if (mode === 'enforce' && !this.isBootstrapped) {
      throw invalid(`there is no management token, and nobody could change anything; run ${this.#stepsToEnforce}`)
    }
    if (mode !== 'off') await this.#keepFirstRecords()
    const before = this.mode
    await this.#writeMode(mode)
    logger.info({ before, mode, defaultPolicy: this.resolver.defaultPolicy }, 'the ACL mode was changed')
  }

  async #writeMode(mode: AclMode): Promise<void> {
    const { store, tables } = this.#options
    const { revision } = await store.txn({
      ops: [{ op: 'put', key: keys.aclMode(), value: Buffer.from(JSON.stringify({ mode, defaultPolicy: this.resolver.defaultPolicy })) }],
    })
    await tables.reached(revision)
  }

  /** Writes the built-in policies, the anonymous token and the configured initial management token, if they are missing. */
  async #keepFirstRecords(): Promise<void> {
    for (const policy of builtinPolicies) await this.#keepBuiltin(policy)
    if (!this.#options.records.tokens.get(anonymousAccessorId).value) {
      await this.#put({ accessorId: anonymousAccessorId, secretId: 'anonymous', description: 'Anonymous Token' }, { manages: false })
    }
    const initial = this.settings.tokens.initialManagement ?? ''
    // Recreate the initial management token if it was deleted or lost in a restore: the operator relies on it for access.
    if (initial !== '' && !this.#options.records.token(initial)) {
      const earlier = this.tokens.list().value.filter(each => each.description === initialTokenDescription)
      // With `secure`, each of several servers has a token of its own.
      const isOwn = this.#options.secure && this.#options.hasOtherServers
      if (earlier.length > 0 && !isOwn) {
        const accessors = earlier.map(each => each.accessorId)
        this.#options.logger.warn({ accessors }, 'an earlier initial management token is still valid; delete it once the new one is in use')
      }
      const description = isOwn ? serverTokenDescription(this.#options.node) : initialTokenDescription
      await this.#put({ accessorId: randomUUID(), secretId: initial, description }, { manages: true })
    }
  }

  close(): void {
    this.#subscription?.close()
    this.tokens.close()
    this.logins.close()
  }

  /** Applies the agent tokens of a reloaded configuration at once. */
  reload(settings: AclSettings): void {
    this.agentTokens.reload(settings)
    this.#checkOwnTokens()
    this.#warnOfReplaced()
  }

  /**
   * Whether a service or check of a configuration file may be registered. Its own token is used, or else the agent's
   * `config_file_service_registration` token. With `secure = true`, the agent falls back to the management token that it created.
   */
  mayRegister(token: string, permissions: readonly Permission[]): boolean {
    const { mode } = this
    if (mode === 'off') return true
    const { agentTokens, resolver } = this
    const own = this.#options.secure ? this.settings.tokens.initialManagement : undefined
    const secret = token || agentTokens.get('configFileServiceRegistration') || own || agentTokens.get('default')
    const resolved = resolver.resolve(secret)
    const isKnown = !(resolved instanceof MeshError)
    const missing = isKnown ? permissions.filter(each => !isGranted(resolved.authorizer, each)) : []
    if (isKnown && missing.length === 0) return true
    const asking = { accessorId: isKnown ? resolved.accessorId : '', from: 'configuration', request: 'registration' }
    resolver.noteDenied(asking, missing, mode === 'enforce')
    return mode !== 'enforce'
  }

  /** Replaces one of the agent's own tokens. `name` is the token's name in the HTTP API. */
  setAgentToken(name: string, secret: string): void {
    this.agentTokens.set(name, secret)
    this.#checkOwnTokens()
  }

  #checkOwnTokens(): void {
    this.#warnOfOpen()
    void this.#ownTokens.run()
  }

  /** Warns if the agent's default token has `acl:write`, because anyone who reaches the API then has full control. */
  #warnOfOpen(): void {
    if (this.mode === 'off') return
    const found = this.resolver.resolve(this.agentTokens.get('default'))
    const open = !(found instanceof MeshError) && found.authorizer.allows('acl', 'write')
    if (open && !this.#isOpen) {
      this.#options.logger.warn(
        { accessor: found.accessorId },
        'requests without a token may do everything: the default token of this agent may write tokens; give it fewer permissions',
      )
    }
    this.#isOpen = open
  }

  /**
   * Creates the first management token. To bootstrap again, the reset file in the data directory must contain the index of the previous
   * bootstrap, so only someone with write access to that directory can do it.
   */
  async bootstrap(secret: string): Promise<AclToken> {
    const { records, logger } = this.#options
    const done = records.bootstrapped()
    if (done) {
      const reset = this.#resetIndex()
      if (reset === undefined) {
        throw new MeshError('permission-denied', `Permission denied: ACL bootstrap no longer allowed (reset index: ${done.modifyIndex})`, {
          reason: 'already-bootstrapped',
        })
      }
      if (reset !== done.modifyIndex) {
        throw invalid(`Invalid bootstrap reset index (specified ${reset}, reset index: ${done.modifyIndex})`)
      }
    }
    if (secret !== '' && !isUuid(secret)) throw invalid('BootstrapSecret is not a UUID; leave it out to be given one')
    if (secret !== '' && records.holderOf(secret)) {
      throw invalid('Provided token cannot be used because a token with that secret already exists.')
    }
    const accessorId = randomUUID()
    const description = 'Bootstrap Token (Global Management)'
    const won = await this.#put(
      { accessorId, secretId: secret || randomUUID(), description },
      { manages: true, after: done?.modifyIndex ?? 0 },
    )
    if (!won)
      throw new MeshError('permission-denied', 'Permission denied: ACL bootstrap no longer allowed (a concurrent bootstrap succeeded)')
    // Delete the reset file, or a restore could make its index valid again.
    if (done) rmSync(join(this.#options.dataDir!, resetFile), { force: true })
    logger.info({ accessor: accessorId }, 'access control lists have a management token')
    return this.tokens.read(accessorId).value!
  }

  /** Returns the index in the reset file: NaN if it is malformed, undefined if there is no readable file. */
  #resetIndex(): number | undefined {
    const { dataDir, logger } = this.#options
    if (dataDir === undefined) return undefined
    try {
      const text = readFileSync(join(dataDir, resetFile), 'utf8').trim()
      return /^\d+$/.test(text) ? Number(text) : Number.NaN
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== 'ENOENT')
        logger.warn({ error: messageOf(error) }, `${resetFile} cannot be read, and is ignored`)
      return undefined
    }
  }

  async #keepBuiltin({ id, name, description, rules }: (typeof builtinPolicies)[number]): Promise<void> {
    const { store, tables, records } = this.#options
    await commit(store, tables, (): Proposal<void> => {
      const current = records.policies.get(id).value
      const content = { name: current?.name ?? name, description: current?.description ?? description, rules, datacenters: [] }
      const policy = { id, ...content, hash: contentHash(content) }
      if (isSameRecord(current, policy)) return { result: undefined }
      const key = keys.aclPolicy(id)
      return {
        result: undefined,
        ops: [putRecord(key, policy), putRecord(keys.aclName('policy', policy.name), { id })],
        compare: [unchanged(key, current)],
      }
    })
  }

  /**
   * Writes a token that the agent creates itself. A management token (`manages`) also marks the cluster as bootstrapped. `after` is the
   * index of the previous bootstrap, or 0; returns false if another bootstrap has happened since.
   */
  async #put(
    { accessorId, secretId, description }: Pick<AclToken, 'accessorId' | 'secretId' | 'description'>,
    { manages, after }: { manages: boolean; after?: number },
  ): Promise<boolean> {
    const { store, tables, records, clock } = this.#options
    const content = { description, policies: manages ? [{ id: managementPolicyId, name: '' }] : [], local: false }
    const token = { ...content, accessorId, secretId, createTime: new Date(clock.nowMs()).toISOString(), hash: contentHash(content) }
    return commit(store, tables, (): Proposal<boolean> => {
      const done = records.bootstrapped()
      if (after !== undefined && (done?.modifyIndex ?? 0) !== after) return { result: false }
      // Another server has created the same token concurrently.
      if (records.token(secretId)) return { result: false }
      const [key, secret] = [keys.aclToken(accessorId), keys.aclSecret(storedDigest(secretId))]
      const closes = manages && (after !== undefined || done === undefined)
      return {
        result: true,
        ops: [
          putRecord(key, token),
          putRecord(secret, { accessorId }),
          ...(closes ? [putRecord(keys.aclBootstrap(), { accessorId })] : []),
        ],
        compare: [{ key, modRevision: 0 }, ...(closes ? [unchanged(keys.aclBootstrap(), done)] : [])],
      }
    })
  }
}
