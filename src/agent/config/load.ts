/**
 * Loads the agent's configuration: Consul's keys from HCL, JSON or YAML files, then the environment, then flags. Later values win.
 * `judgeConfig` checks files alone. It reads them with the same function as `loadConfig`, so both find the same mistakes.
 */
import { MeshError, multiError } from '../../lib/errors.ts'
import { decode, isObject, type DecodeIssue } from '../../lib/shape.ts'
import { defaultPartition } from '../../mesh/names/partition-name.ts'
import { withPresentAclNames } from './acl-settings.ts'
import { withAddresses } from './address-template.ts'
import { checkPartitions, hasScriptChecks } from './definitions.ts'
import { splitUnsupported, fileKey } from './split-unsupported.ts'
import { environmentFragment } from './environment.ts'
import { refuseExampleKey } from './example-key.ts'
import { lineOfKey, parseConfigFile, readConfigPath, type ConfigFile } from './files.ts'
import type { ConfigFormat } from '../../lib/text/document-format.ts'
import { hostAddresses, readHostNetwork, type HostAddress, type HostNetwork } from '../../lib/net/host-network.ts'
import { isClient, missingServers, withFiles } from './join-settings.ts'
import { nearKeyHint } from './key-hints.ts'
import { joinSetting, judgeDevServer, judgeMembership, lackingKey } from './membership.ts'
import type { Role } from './noted.ts'
import { hasClusterKey, hasOwnData, judgeDataOf, judgeStoreOf } from './own-data.ts'
import { FileConfig, type AgentSettings } from './schema.ts'
import { resolveConfig, type AgentConfig, type ResolvedConfig } from './resolve.ts'
import { tlsKeyHint } from './tls-settings.ts'
import { checkUnenforcedKeys, unenforcedKeys } from './unenforced-keys.ts'
import { UnservedConfig } from './unserved.ts'
import { asksNothing, newerFeatureProblem } from '../../mesh/config/newer-features.ts'

export type { AgentConfig } from './resolve.ts'

export interface ConfigSources {
  /** Files, and directories whose .hcl, .json, .yaml and .yml files are read in alphabetical order. */
  files?: string[]
  /** Format of files without a known extension. */
  format?: ConfigFormat
  /** HCL texts of the flag `-hcl`. They are merged after the files. */
  hcl?: string[]
  /** The environment. ISTHMUS_AGENT_<KEY> sets a scalar; nested keys are joined by an underscore (ISTHMUS_AGENT_PORTS_HTTP). */
  env?: Record<string, string | undefined>
  /** Settings of a program that embeds the agent, with the keys of a file. Only flags win over them. */
  settings?: AgentSettings
  /** Settings of flags, with the keys of a file. They win over all others. */
  flags?: Record<string, unknown>
  dev?: boolean
}

type Settings = Record<string, unknown>

/** Reads, merges and checks every source. */
export function loadConfig(sources: ConfigSources, network: HostNetwork = readHostNetwork()): AgentConfig {
  const dev = sources.dev ?? false
  const host = addressesOf(network)
  const { file, unserved, warnings, hasAclBlock } = readSources(sources, host)
  if (!dev && file.dataDir === undefined) {
    throw new MeshError(
      'invalid',
      'data_dir cannot be empty; set data_dir (or --data-dir) to a directory that survives restarts, or use --dev to try things out',
    )
  }
  const settled = resolveConfig(file, unserved, dev, host)
  const { join, etcd } = settled
  if (!join) checkPartitions(settled, defaultPartition)
  judgeDataOf(join ? 'client' : 'server', file.dataDir)
  if (!join) judgeStoreOf(etcd ? 'etcd' : 'own', file.dataDir)
  if (!etcd && !hasOwnData(file.dataDir)) refuseExampleKey(settled.encryptKey)
  const keyless = hasClusterKey(file.dataDir) ? undefined : lackingKey(settled)
  if (keyless !== undefined) throw new MeshError('invalid', keyless)
  const lacking = join && missingServers(join, file.dataDir)
  if (lacking !== undefined) throw new MeshError('invalid', lacking)
  if (dev && !join) judgeDevServer(file)
  const joins = join ? undefined : joinSetting(file, unserved)
  if (joins !== undefined && !dev) warnings.push(judgeMembership(joins, file.dataDir))
  // Warn only if the configuration omits `server`, because only then may it have been meant for a client agent.
  if (joins !== undefined && dev && file.server === undefined) {
    warnings.push(`${joins} has no meaning here: --dev starts a cluster of its own; set server = false to join as a client`)
  }
  return {
    ...settled,
    hasAclBlock,
    unenforcedKeys: unenforcedKeys(unserved),
    join: join && withFiles(join, file.dataDir),
    asSecure: () => loadConfig({ ...sources, flags: { ...sources.flags, secure: true } }, network),
    warnings: [...warnings, ...settled.warnings],
  }
}

/** Validates configuration files on their own. The agent that uses them may have more files and flags, and may run on another host. */
export function judgeConfig(sources: Pick<ConfigSources, 'files' | 'format'>, network: HostNetwork = readHostNetwork()): ResolvedConfig {
  const { file, unserved, warnings, hasSettings } = readSources(sources, addressesOf(network))
  if (!hasSettings && hasScriptChecks(file)) {
    // Another file of the agent may enable script checks.
    file.enableLocalScriptChecks = true
    warnings.push('script checks run only if the agent has enable_local_script_checks = true, which is not in these files')
  }
  // Pass no host addresses, so that none is chosen to advertise: the agent may run on another host.
  const settled = resolveConfig(file, unserved, false, () => [])
  if (file.partition) checkPartitions(settled, file.partition)
  return { ...settled, warnings: [...warnings, ...settled.warnings, ...judgeRole(file, unserved, settled)] }
}

/** Returns the problems that would stop an agent with these files, unless flags, other files, its cluster or its data resolve them. */
function judgeRole(file: FileConfig, unserved: UnservedConfig, settled: ResolvedConfig): string[] {
  const { join, needsAcls } = settled
  const joins = join ? undefined : joinSetting(file, unserved)
  const problems = [
    joins && judgeMembership(joins, undefined),
    lackingKey(settled),
    join && missingServers(join, undefined),
    join && needsAcls && `${needsAcls} is not a loopback address: other hosts are refused unless the ACLs of the cluster deny by default`,
  ]
  return problems.filter(each => each !== undefined)
}

/** Returns a function that lists the host's addresses lazily, and only once. */
function addressesOf(network: HostNetwork): () => readonly HostAddress[] {
  let known: HostAddress[] | undefined
  return () => (known ??= hostAddresses(network))
}

function readSources(
  sources: ConfigSources,
  host: () => readonly HostAddress[],
): { file: FileConfig; unserved: UnservedConfig; warnings: string[]; hasSettings: boolean; hasAclBlock: boolean } {
  const warnings: string[] = []
  const notes: Record<Role, string[]> = { server: [], client: [] }
  const note = (from: string, more: Record<Role, string[]>) => {
    for (const role of ['server', 'client'] as const) notes[role].push(...more[role].map(each => `${from}: ${each}`))
  }
  const files = [
    ...(sources.files ?? []).flatMap(path => readConfigPath(path, sources.format, warnings)),
    ...(sources.hcl ?? []).map((text, i) => parseConfigFile(text, `flags-${i}.hcl`, 'hcl')),
  ]
  const given = {
    'the environment': environmentFragment(sources.env ?? {}),
    'the settings': sources.settings ?? {},
    'the flags': sources.flags ?? {},
  }
  const mistakes: Mistake[] = []
  const read = files.map(({ path, value, text }) => checked({ path, value: withAddresses(value, host), text }, warnings, mistakes))
  for (const { path, notes } of read) note(path, notes)
  warnings.push(...repeatedIds(read))
  const fragments = [
    ...read,
    ...Object.entries(given).map(([from, value]) => {
      const renamed: string[] = []
      const parts = splitUnsupported(withPresentAclNames(withAddresses(value, host), renamed), FileConfig, UnservedConfig)
      warnings.push(...renamed.map(each => `${from}: ${each}`))
      note(from, parts.notes)
      return parts
    }),
  ]
  const merged = (part: 'served' | 'unserved') => fragments.map(each => withLists(each[part])).reduce<Settings>(merge, {})
  const settings = merged('served')
  const served = decode(FileConfig, settings['secure'] === true ? merge(secureSettings, settings) : settings, {
    blocks: true,
    ignores: asksNothing,
  })
  const unserved = decode(UnservedConfig, merged('unserved'), { blocks: true })
  if (served.ok && unserved.ok) {
    const { dataDir } = served.value
    const hasData = hasOwnData(dataDir)
    for (const { path, lines } of mistakes) {
      if (!hasData) throw new MeshError('invalid', `failed to parse ${path}: ${multiError([...new Set(lines)])}`)
      warnings.push(...lines.map(line => `${path}: ${line}; the key has no effect and is ignored`))
    }
    warnings.push(...checkUnenforcedKeys(unserved.value, dataDir))
    const keys = fragments.flatMap(each => Object.keys({ ...each.served, ...each.unserved }))
    // Files that only define services and checks have no settings of the agent.
    const hasSettings = keys.some(key => !/^(?:service|check)s?$/i.test(key))
    const hasAclBlock = keys.some(key => key.toLowerCase() === 'acl')
    const role = isClient(served.value, unserved.value, sources.dev ?? false) ? 'client' : 'server'
    return { file: served.value, unserved: unserved.value, warnings: [...warnings, ...notes[role]], hasSettings, hasAclBlock }
  }
  const lines = [served, unserved].flatMap(each => (each.ok ? [] : each.issues)).map(each => issueText(each))
  throw new MeshError(
    'invalid',
    `${lines.length} error(s) in the configuration:\n\t* ${lines.join('\n\t* ')}\ndocs/configuration.md has every key.`,
  )
}

/** The settings that `secure = true` implies. Explicit settings win over them. */
const secureSettings: Settings = {
  ports: { http: -1, https: 8501 },
  acl: { enabled: true, default_policy: 'deny', enable_token_persistence: true },
}

/** An invalid value of these keys must not stop an agent with existing data from starting. */
const withoutMeaning: ReadonlySet<string> = new Set([
  'autopilot',
  'raft_protocol',
  'raft_logstore',
  'performance',
  'leave_on_terminate',
  'skip_leave_on_interrupt',
  'rejoin_after_leave',
  'rpc',
  'use_streaming_backend',
  'ui',
  'ui_config',
  'ui_content_path',
  'enable_debug',
  'telemetry',
  'disable_host_node_id',
  'disable_remote_exec',
  'disable_update_check',
])

interface Mistake {
  path: string
  lines: string[]
}

/** Checks one file before all are merged, so that errors can name it. */
function checked({ path, value, text }: ConfigFile, warnings: string[], mistakes: Mistake[]) {
  const renamed: string[] = []
  const parts = splitUnsupported(withPresentAclNames(value, renamed), FileConfig, UnservedConfig)
  warnings.push(...renamed.map(each => `${path}: ${each}`))
  for (const [settings, schema] of [[parts.unserved, UnservedConfig] as const, [parts.served, FileConfig] as const]) {
    for (const key of Object.keys(settings).filter(each => withoutMeaning.has(each))) {
      const one = decode(schema, { [key]: settings[key] }, { blocks: true })
      if (one.ok) continue
      mistakes.push({ path, lines: one.issues.map(each => issueText(each, text)) })
      delete settings[key]
    }
  }
  const served = decode(FileConfig, parts.served, { blocks: true, ignores: asksNothing })
  const unserved = decode(UnservedConfig, parts.unserved, { blocks: true })
  const issues = [served, unserved].flatMap(each => (each.ok ? [] : each.issues))
  const wrong = issues.map(each => issueText(each, text))
  if (wrong.length > 0) throw new MeshError('invalid', `failed to parse ${path}: ${multiError([...new Set(wrong)])}`)
  const listed = decode(FileConfig, withLists(parts.served), { blocks: true, ignores: asksNothing })
  return { ...parts, path, defined: listed.ok ? idsOf(listed.value) : [] }
}

/** The ids that a file defines. The id of a service or check without one is its name. */
function idsOf({ services, checks }: FileConfig): string[] {
  const named = (kind: string, all: readonly { id?: string | undefined; name?: string | undefined }[]) =>
    all.map(({ id, name }) => `${kind} ${JSON.stringify(id || name || '')}`)
  return [...named('service', services), ...named('check', checks)]
}

/** Warns of ids that are defined twice, as copied files often do. As in Consul, the last definition counts. */
function repeatedIds(files: readonly { path: string; defined: readonly string[] }[]): string[] {
  const warnings: string[] = []
  const definedIn = new Map<string, string>()
  for (const { path, defined } of files) {
    for (const id of defined) {
      const former = definedIn.get(id)
      definedIn.set(id, path)
      if (former === undefined) continue
      const places =
        former === path ? `twice in ${path}: only the last definition applies` : `in ${former} and in ${path}: only the latter applies`
      warnings.push(`${id} is defined ${places}; give one of them another id, or remove it`)
    }
  }
  return warnings
}

/** Formats a schema error. `text` is the content of the file, used to find the line number. */
function issueText({ path, message, unknownKey }: DecodeIssue, text = ''): string {
  if (unknownKey !== undefined) {
    const key = fileKey(path)
    const line = lineOfKey(text, unknownKey)
    return (
      newerFeatureProblem(key) ??
      `invalid config key ${key}${line === undefined ? '' : ` at line ${line}`}${tlsKeyHint(key) || nearKeyHint(key, [FileConfig, UnservedConfig])}`
    )
  }
  const [, expected = '', received = ''] = /^Invalid input: expected (\w+), received (\w+)$/.exec(message) ?? []
  const [wanted, given] = [forms[expected], forms[received]]
  return `${fileKey(path)}: ${wanted && given ? `must be ${wanted}, and is ${given}` : message}`
}

/** How errors describe the types that zod reports. */
const forms: Partial<Record<string, string>> = {
  number: 'a number without quotes',
  string: 'a quoted string',
  boolean: 'true or false without quotes',
  array: 'a list',
  object: 'a map',
  record: 'a map',
}

/** Moves `service` and `check` into the lists `services` and `checks`. Merging joins lists, but would replace a single definition. */
function withLists(fragment: Settings): Settings {
  const out = { ...fragment }
  for (const [one, many] of [
    ['service', 'services'],
    ['check', 'checks'],
  ] as const) {
    const keys = Object.keys(out).filter(key => [one, many].includes(key.toLowerCase() as typeof one))
    if (keys.length === 0) continue
    const definitions = keys.toSorted((a, b) => a.length - b.length).flatMap(key => out[key] ?? [])
    for (const key of keys) delete out[key]
    out[many] = definitions
  }
  return out
}

/** Merges by Consul's rules: later scalars win, lists are joined, maps are merged. */
function merge(base: Settings, over: Settings): Settings {
  const out = { ...base }
  for (const [key, value] of Object.entries(over)) {
    const before = out[key]
    if (Array.isArray(before) && Array.isArray(value)) out[key] = [...(before as unknown[]), ...(value as unknown[])]
    else if (isObject(before) && isObject(value)) out[key] = merge(before, value)
    else out[key] = value
  }
  return out
}
