/**
 * The tokens of the agent itself (`acl.tokens`): for requests without a token, for its own registrations, and for recovery when all other
 * tokens are lost. Tokens that are set over the API replace the configured ones. With `enable_token_persistence`, a file keeps them for the
 * next start.
 */
import { timingSafeEqual } from 'node:crypto'
import { existsSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { MeshError, messageOf } from '../../../lib/errors.ts'
import { replaceFile } from '../../../lib/host/replace-file.ts'
import type { AclSettings, AgentTokenName } from '../../../mesh/acl/settings.ts'
import type { Seal } from '../../state/store/seal.ts'
import { keyIdsOf, openRecord, sealRecord } from '../../state/store/sealed-records.ts'
import { storedDigest } from './acl-tables.ts'

/** The agent's tokens by their names in the HTTP API, including the legacy names that older clients use. */
const names: Record<string, AgentTokenName> = {
  default: 'default',
  acl_token: 'default',
  agent: 'agent',
  acl_agent_token: 'agent',
  agent_recovery: 'agentRecovery',
  agent_master: 'agentRecovery',
  acl_agent_master_token: 'agentRecovery',
  dns: 'dns',
  replication: 'replication',
  acl_replication_token: 'replication',
  config_file_service_registration: 'configFileServiceRegistration',
}
const fileName = 'acl-tokens.json'

type Secrets = Partial<Record<AgentTokenName, string>>

export class AgentTokens {
  #configured: Secrets
  /** Tokens that were set over the API. */
  #given: Secrets
  readonly #file: string | undefined
  /** Encrypts the token file with the cluster key, like a secret record of the store. */
  readonly #seal: Seal
  readonly #listeners = new Set<() => void>()

  constructor(
    { tokens, enableTokenPersistence }: Pick<AclSettings, 'tokens' | 'enableTokenPersistence'>,
    dataDir: string | undefined,
    seal: Seal,
  ) {
    this.#seal = seal
    this.#file = enableTokenPersistence && dataDir !== undefined ? join(dataDir, fileName) : undefined
    this.#configured = tokens
    this.#given = this.#file === undefined ? {} : readTokens(this.#file, seal)
  }

  /** Returns an empty string if the token is not set. */
  get(name: AgentTokenName): string {
    return this.#given[name] ?? this.#configured[name] ?? ''
  }

  forDns(): string {
    return this.get('dns') || this.get('default')
  }

  /** Names of the configured tokens that are overridden by a different token set through the API. */
  get replaced(): AgentTokenName[] {
    const kept = Object.keys(this.#given) as AgentTokenName[]
    return kept.filter(name => (this.#configured[name] ?? this.#given[name]) !== this.#given[name])
  }

  /** `listener` is called after tokens were set or reloaded. */
  onChange(listener: () => void): void {
    this.#listeners.add(listener)
  }

  #tell(): void {
    for (const listener of this.#listeners) listener()
  }

  isRecovery(secret: string): boolean {
    const own = this.get('agentRecovery')
    return own !== '' && timingSafeEqual(Buffer.from(storedDigest(own)), Buffer.from(storedDigest(secret)))
  }

  /** Sets a token by its name in the HTTP API. An empty secret removes the token. */
  set(name: string, secret: string): void {
    const known = Object.hasOwn(names, name) ? names[name] : undefined
    if (known === undefined) throw new MeshError('not-found', `Token ${JSON.stringify(name)} is unknown`)
    const given = { ...this.#given, [known]: secret }
    // Write the file first, so that a failed write changes nothing.
    if (this.#file !== undefined) writeTokens(this.#file, given, this.#seal)
    this.#given = given
    this.#tell()
  }

  /** Rewrites the token file if a previous cluster key encrypted it. */
  sealAgain(): void {
    if (this.#file === undefined || !existsSync(this.#file)) return
    const isCurrent = keyIdsOf(readFileSync(this.#file), 'all').every(id => id === this.#seal.keyId)
    if (!isCurrent) writeTokens(this.#file, this.#given, this.#seal)
  }

  /** Applies the tokens of a reloaded configuration. They replace the tokens set through the API, unless those are persisted. */
  reload({ tokens }: Pick<AclSettings, 'tokens'>): void {
    this.#configured = tokens
    if (this.#file === undefined) this.#given = {}
    this.#tell()
  }
}

function readTokens(file: string, seal: Seal): Secrets {
  let content: Buffer
  try {
    content = readFileSync(file)
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === 'ENOENT') return {}
    throw new MeshError('unavailable', `cannot read the agent's tokens: ${messageOf(error)}`, { cause: error })
  }
  try {
    const opened = openRecord(seal, fileName, content, 'all').value
    const stored = JSON.parse(Buffer.from(opened!).toString()) as Record<string, unknown>
    return Object.fromEntries(Object.values(names).flatMap(name => (typeof stored[name] === 'string' ? [[name, stored[name]]] : [])))
  } catch {
    throw new MeshError('invalid', `${file} is damaged or sealed with another cluster key; delete it and set the agent's tokens again`)
  }
}

function writeTokens(
  file: string,
  { default: byDefault, agent, agentRecovery, dns, replication, configFileServiceRegistration }: Secrets,
  seal: Seal,
): void {
  const tokens = JSON.stringify({ default: byDefault, agent, agentRecovery, dns, replication, configFileServiceRegistration })
  replaceFile(file, sealRecord(seal, fileName, Buffer.from(tokens), 'all'), 0o600)
}
