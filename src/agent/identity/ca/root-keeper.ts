/**
 * Manages the CA's configuration, roots and issuer: applies changes one at a time, watches the changes of other servers, and runs renewals.
 * Everything is stored before it is used, so several servers with one store act as one CA.
 */
import { MeshError, messageOf } from '../../../lib/errors.ts'
import { absenceLimitMs, backdateMs } from '../../../lib/time/validity.ts'
import { keys } from '../../state/catalog/keys.ts'
import type { CaRoot, Tables } from '../../state/catalog/tables/tables.ts'
import type { Op, Store, Watch } from '../../state/store/store.ts'
import type { PeriodicTask } from '../../lib/periodic-task.ts'
import {
  configurationWith,
  isSupplied,
  putConfiguration,
  putCredentials,
  putKey,
  readState,
  SerialNumbers,
  type CaState,
  type StoredConfiguration,
} from './ca-records.ts'
import {
  hiddenValue,
  ownConfiguration,
  providerError,
  readConfiguration,
  readSettings,
  type CaSettings,
  type GivenConfiguration,
} from './configuration.ts'
import type { FirstRootOptions } from './first-root.ts'
import { checkRoot, isActive, isSamePem, readImportedRoot, type ImportedRoot } from './imported-root.ts'
import { IssuerRenewal, signerLifeMs } from './issuer-renewal.ts'
import { issuerSource } from './issuer-sources.ts'
import { renewalWarning, signingRootOf, type IssuerSource } from './issuer.ts'
import { activation, cancelStaging, changeRoot, dropRoots } from './root-changes.ts'
import { pruneRoots } from './root-pruning.ts'
import { RootRenewal, rootRenewalMs } from './root-renewal.ts'
import { newRoot, signerCertificate, signingEndMs, validityOf, type SigningRoot } from './root.ts'

export interface RootKeeperOptions extends FirstRootOptions {
  /** The leader's view of the store, for automatic changes such as renewals. */
  leaderStore: Store
  isLeading: () => boolean
  /** How far the slowest known clock of a peer or host is behind. */
  clockLagMs?: () => number
  tables: Tables
  onChange: (before: CaState) => void
}

/** Undefined if nothing has to change. */
type Change = { ops: Op[]; configuration?: StoredConfiguration } | undefined

/** The settings that identify which CA in Vault signs the issuer. */
const vaultPlace = ['Address', 'RootPKIPath', 'Namespace', 'RootPKINamespace']

export class RootKeeper {
  readonly serials: SerialNumbers
  readonly issuer: IssuerRenewal
  readonly #options: RootKeeperOptions
  /** The CA configuration from the agent's own settings, unless its provider is the built-in one. It overrides the stored configuration. */
  readonly #own: GivenConfiguration | undefined
  readonly #renewal: RootRenewal
  readonly #pruning: PeriodicTask
  #state: CaState
  #watch: Watch | undefined
  #closed = false
  #changes: Promise<unknown> = Promise.resolve()
  #reloads: Promise<unknown> = Promise.resolve()

  constructor(options: RootKeeperOptions, state: CaState, revision: number) {
    const { store, leaderStore, provider = '' } = options
    this.#options = options
    this.#state = state
    this.#own = ['', 'consul'].includes(provider) ? undefined : ownConfiguration(options)
    this.serials = new SerialNumbers(store)
    this.#renewal = new RootRenewal({ ...options, renew: () => this.#change(state => this.#renewRoot(state), leaderStore) })
    this.issuer = new IssuerRenewal({
      ...options,
      source: () => this.#source(),
      isDue: () => this.#isIssuerDue(),
      renew: source => this.#renewIssuer(source, false),
    })
    this.#schedule()
    this.#pruning = pruneRoots({ ...options, leafTtlMs: () => this.#state.settings.leafTtlMs })
    this.#follow(revision)
  }

  get state(): CaState {
    return this.#state
  }

  /** True if the operator has declared that the anchor signs for no one but this cluster. */
  get isAnchorDedicated(): boolean {
    return String((this.#own ?? this.#state).configuration.config['DedicatedAnchor']) === 'true'
  }

  /**
   * Applies a configuration from the API. A new key, root certificate, key type or provider changes the root; new lifetimes apply to the next
   * certificates. A configuration that names the active root certificate keeps that root; one without a root certificate makes the CA create its own.
   */
  setConfiguration(input: unknown): Promise<void> {
    const given = readConfiguration(input)
    return this.#change(async state => {
      const { provider, forceWithoutCrossSigning: isForced } = given.configuration
      const { clusterId, droppedRootIds } = state.configuration
      // Do not store `ForceWithoutCrossSigning`: a configuration that is read and written back would then skip the next cross-signing, too.
      const wanted = { ...given.configuration, forceWithoutCrossSigning: false, implied: given.implied, clusterId, droppedRootIds }
      if (this.#own || provider === 'files') return this.#changeLifetimes(state, wanted, isForced)
      return provider === 'vault' ? this.#useVault(state, wanted, given, isForced) : this.#useRoot(state, wanted, given, isForced)
    })
  }

  /** Replaces the built-in root, or asks the company's CA for a new issuer. */
  async rotate(isDryRun = false): Promise<void> {
    const source = this.#source()
    if (source) return isDryRun ? undefined : this.#renewIssuer(source, true).then(() => this.issuer.reset())
    return this.#change(async state => {
      if (isSupplied(state))
        throw providerError('this CA was supplied, so it is never replaced automatically; give the next one: isthmus connect ca set-config')
      return isDryRun ? undefined : { ops: await this.#changeRoot(state, await this.#newRoot(state.settings), false) }
    })
  }

  /** Activates the staged root, if it still has this id. */
  activate(id: string): Promise<void> {
    const change = (state: CaState) => (state.staged?.root.id === id ? { ops: activation(state, state.staged.root) } : undefined)
    return this.#change(change, this.#options.leaderStore)
  }

  /** Stops trusting the former roots at once, and with `isActiveToo` the active one. Returns the roots that it drops. */
  async drop(isActiveToo: boolean, isDryRun = false): Promise<CaRoot[]> {
    let dropped: CaRoot[] = []
    await this.#change(async state => {
      const { configuration, active, staged } = state
      if (isActiveToo && !staged && isSupplied(state))
        throw providerError(
          'the active root was supplied, so it cannot be replaced here; give the next CA first, and then use --all while it is staged, or --former once it is active',
        )
      if (!isActiveToo && staged)
        throw providerError(`the root ${active.root.id} is still active, because its successor is staged; to drop it now, use --all`)
      if (!isActiveToo && state.roots.length === 1 && !active.root.intermediateCerts && !configuration.droppedRootIds)
        throw providerError('there is no former root; to drop the active one, use --all')
      const kept = isActiveToo ? (staged ?? (await this.#newRoot(state.settings))) : active
      const change = dropRoots(state, kept.root)
      dropped = change.dropped
      const droppedRootIds = [...(configuration.droppedRootIds ?? []), ...dropped.map(root => root.id)]
      return isDryRun
        ? undefined
        : { ops: [...change.ops, putKey(kept.root.id, kept.key)], configuration: { ...configuration, droppedRootIds } }
    })
    return dropped
  }

  close(): void {
    this.#closed = true
    this.#watch?.close()
    this.#pruning.stop()
    this.#renewal.close()
    this.issuer.close()
  }

  #schedule(): void {
    this.#renewal.follow(this.#state)
    if (this.#own || this.#state.configuration.provider !== 'consul') this.issuer.start()
  }

  // ---- the built-in provider

  async #useRoot(
    state: CaState,
    wanted: StoredConfiguration,
    { privateKey, rootCert }: GivenConfiguration,
    isForced: boolean,
  ): Promise<Change> {
    const { configuration, active, staged } = state
    const settings = readSettings(wanted.config)
    const named = [active, staged].find(
      each => each && !each.root.issuerChain && privateKey === '' && isSamePem(rootCert, each.root.rootCert),
    )
    const own = named ? undefined : readImportedRoot(privateKey, rootCert)
    const latest = staged ?? active
    const { privateKeyType: type, privateKeyBits: bits } = latest.root
    const isBuiltIn = !isSupplied({ configuration, staged: undefined }) && settings.key.type === type && settings.key.bits === bits
    const known = named ?? (own ? [active, staged].find(each => each && isActive(own, each.root)) : isBuiltIn ? latest : undefined)
    const next = known ?? (await this.#newRoot(settings, own))
    let ops: Op[]
    if (!known) ops = await this.#changeRoot(state, next, own?.rootCert !== undefined, isForced)
    else ops = known === active ? cancelStaging(state) : isForced ? activation(state, known.root) : []
    return { ops: [...ops, putCredentials({})], configuration: configurationWith(wanted, own || named ? next.root : undefined) }
  }

  /** Renews the built-in root. Checks again that it is due, because the state may have changed since the timer was set. */
  async #renewRoot(state: CaState): Promise<Change> {
    if (isSupplied(state) || this.#options.clock.nowMs() < rootRenewalMs(state)) {
      this.#renewal.follow(state)
      return undefined
    }
    const change = { next: await this.#newRoot(state.settings), isForeign: false, crossSignsUntilMs: Infinity }
    return { ops: await changeRoot(state, change, { ...this.#options, serials: this.serials }) }
  }

  async #newRoot(settings: CaSettings, own?: ImportedRoot): Promise<SigningRoot> {
    const [{ clusterId }, nowMs] = [this.#state.configuration, this.#options.clock.nowMs()]
    if (own?.rootCert !== undefined) checkRoot(own.rootCert, `${clusterId}.consul`, settings.leafTtlMs, nowMs)
    return newRoot({ clusterId, serial: (await this.serials.take()).serial, settings, nowMs, own })
  }

  async #changeRoot(state: CaState, next: SigningRoot, isForeign: boolean, isForced = false): Promise<Op[]> {
    // The cross-certificate lasts no longer than needed, because every handshake carries it.
    const crossSignsUntilMs = isForced ? undefined : this.#options.clock.nowMs() + absenceLimitMs
    const ops = await changeRoot(state, { next, isForeign, crossSignsUntilMs }, { ...this.#options, serials: this.serials })
    const warning = isForeign && renewalWarning(next.root)
    if (warning) this.#options.logger.warn(warning)
    return ops
  }

  // ---- the company's CA

  #source(): IssuerSource | undefined {
    if (this.#own) return issuerSource(this.#own, 'agent')
    const { configuration, credentials } = this.#state
    const { provider } = configuration
    if (provider === 'files' || (provider === 'vault' && Object.keys(credentials).length === 0))
      throw providerError(
        `the cluster uses the provider ${provider}, but this server does not; set connect.ca_provider and ca_config on every server, or return to the built-in CA: echo '{}' | isthmus connect ca set-config --config-file -`,
      )
    return issuerSource(this.#state, 'api')
  }

  /** True if the agent's configuration names another provider, or another CA of Vault, than the stored one. */
  #hasMoved({ provider, config }: StoredConfiguration): boolean {
    const own = this.#own?.configuration
    return own !== undefined && (own.provider !== provider || vaultPlace.some(name => own.config[name] !== config[name]))
  }

  #isIssuerDue(): boolean {
    const { configuration, active, staged } = this.#state
    return this.#hasMoved(configuration) || this.#options.clock.nowMs() >= signerLifeMs((staged ?? active).root, 0.5)
  }

  /** Fetches the issuer before it queues the change, so that a slow source does not block other changes. */
  async #renewIssuer(source: IssuerSource, isManual: boolean): Promise<void> {
    const before = this.#state
    const { clusterId } = before.configuration
    const moved = this.#hasMoved(before.configuration) ? { ...before.configuration, ...this.#own!.configuration } : undefined
    const settings = moved ? readSettings(moved.config) : before.settings
    const next = signingRootOf(await source.fetch({ trustDomain: `${clusterId}.consul`, settings }), clusterId)
    await this.#change(async state => {
      if (state.configuration.modifyIndex !== before.configuration.modifyIndex) return undefined
      const latest = (state.staged ?? state.active).root
      if (!moved && next.root.id === latest.id) {
        if (String(next.root.issuerChain) === String(latest.issuerChain)) return undefined
        if (source.isPolled && !isManual && this.#isTooNew(next.root, latest)) return undefined
        if (!source.isPolled && !isManual && signingEndMs(next.root) <= signingEndMs(latest))
          throw providerError(`a new issuer would not last longer, because its CA expires on ${latest.notAfter}; renew that CA`)
      }
      const ops = await this.#changeRoot(state, next, true)
      return moved ? { ops: [...ops, putCredentials({})], configuration: moved } : { ops }
    })
  }

  /**
   * Whether to postpone the use of a new issuer. Other PKIs do not backdate certificates, so the new issuer is not yet valid on hosts whose
   * clock is behind. It is postponed until it is valid there, provided that the current issuer lasts that long.
   */
  #isTooNew(next: CaRoot, current: CaRoot): boolean {
    const { clock, clockLagMs = () => 0 } = this.#options
    const usableMs = validityOf(signerCertificate(next)).notBeforeMs + Math.min(clockLagMs(), backdateMs)
    return clock.nowMs() < usableMs && usableMs + backdateMs < signingEndMs(current)
  }

  async #useVault(state: CaState, wanted: StoredConfiguration, given: GivenConfiguration, isForced: boolean): Promise<Change> {
    // Stored credentials are never sent to another address.
    const kept = wanted.config['Address'] === state.configuration.config['Address'] ? state.credentials : {}
    const credentials = Object.fromEntries(
      Object.entries(given.credentials).map(([name, value]) => [name, value === hiddenValue ? (kept[name] ?? value) : value]),
    )
    const source = issuerSource({ configuration: wanted, credentials }, 'api')!
    const issuer = await source.fetch({ trustDomain: `${wanted.clusterId}.consul`, settings: readSettings(wanted.config) })
    const ops = await this.#changeRoot(state, signingRootOf(issuer, wanted.clusterId), true, isForced)
    this.issuer.reset()
    return { ops: [...ops, putCredentials(credentials)], configuration: wanted }
  }

  /**
   * Applies a change from the API while the agent's configuration selects the provider. The API can then only change lifetimes and limits,
   * and force a staged root to become active.
   */
  #changeLifetimes(state: CaState, wanted: StoredConfiguration, isForced: boolean): Change {
    const { provider, config } = state.configuration
    const isOfSource = (name: string) => !/TTL$|^CSRMax|^PrivateKey(?:Type|Bits)$|^SkipValidate$/.test(name)
    const changed = Object.keys(wanted.config).filter(name => isOfSource(name) && wanted.config[name] !== config[name])
    if (wanted.provider !== provider || changed.length > 0 || (provider === 'consul' && this.#own))
      throw providerError(
        `${changed.join(', ') || 'Provider'} cannot be set through the API here; change connect.ca_provider and ca_config of the servers, and restart them`,
      )
    const ofSource = Object.fromEntries(Object.entries(config).filter(([name]) => isOfSource(name)))
    const ops = isForced && state.staged ? activation(state, state.staged.root) : []
    return { ops, configuration: { ...wanted, config: { ...wanted.config, ...ofSource } } }
  }

  // ---- the store

  /**
   * Runs one change of the CA. Every change rewrites the configuration record, so one condition on that record detects any concurrent
   * change. Resolves when this process has applied the change.
   */
  #change(prepare: (state: CaState) => Change | Promise<Change>, store = this.#options.store): Promise<void> {
    const run = this.#changes.then(async () => {
      const state = this.#state
      const change = await prepare(state)
      if (!change) return
      const { ok, revision } = await store.txn({
        compare: [{ key: keys.caConfiguration(), modRevision: state.configuration.modifyIndex }],
        ops: [putConfiguration(change.configuration ?? state.configuration), ...change.ops],
      })
      await this.#options.tables.reached(revision)
      await this.#reload()
      if (!ok) throw new MeshError('conflict', 'the CA was changed by another server at the same time; try again')
    })
    this.#changes = run.catch(() => undefined)
    return run
  }

  /** Reloads one at a time, so that listeners are called once for each change and old data never replaces newer data. */
  #reload(): Promise<void> {
    const run = this.#reloads.then(async () => {
      const before = this.#state
      this.#state = await readState(this.#options.store)
      this.#schedule()
      this.#options.onChange(before)
    })
    this.#reloads = run.catch(() => undefined)
    return run
  }

  /** Follows changes that other servers make in the store. */
  #follow(revision: number): void {
    const { store, logger } = this.#options
    const reload = (): void => {
      this.#reload().catch((error: unknown) =>
        logger.error({ error: messageOf(error) }, 'reading the CA from the store failed; keeping the previous state'),
      )
    }
    this.#watch = store.watch('ca/', revision, {
      onBatch: batch => {
        if (batch.events.some(event => event.key !== keys.caIssuance())) reload()
      },
      onCompacted: compacted => {
        reload()
        if (!this.#closed) this.#follow(Math.max(compacted, store.revision))
      },
    })
  }
}
