/** Checks the services, checks, config entries and CA configuration that the files define, by the same rules as the API. */
import { MeshError, messageOf } from '../../lib/errors.ts'
import { parseConfigEntry } from '../../mesh/config/config-entry.ts'
import { entryNotes } from '../../mesh/validation/entry-notes.ts'
import { registrationNotes } from '../../mesh/validation/registration-notes.ts'
import { defaultPartition, otherPartition } from '../../mesh/names/partition-name.ts'
import { checkCheck, checkServiceDefinition, definedChecks, isScriptCheck } from '../../mesh/catalog/registration.ts'
import { caProviders, ownConfiguration } from '../identity/ca/configuration.ts'
import { issuerSource } from '../identity/ca/issuer-sources.ts'
import { hasOwnData } from './own-data.ts'
import type { FileConfig } from './schema.ts'

type Definitions = Pick<
  FileConfig,
  'datacenter' | 'services' | 'checks' | 'configEntries' | 'connect' | 'dataDir' | 'enableLocalScriptChecks' | 'enableScriptChecks'
>

export function hasScriptChecks({ services, checks }: Pick<Definitions, 'services' | 'checks'>): boolean {
  const ofServices = services.flatMap(each => [...definedChecks(each), ...definedChecks(each.connect?.sidecarService ?? {})])
  return [...checks, ...ofServices].some(isScriptCheck)
}

/** Throws if a definition names a partition other than the agent's. */
export function checkPartitions({ services, checks }: Pick<Definitions, 'services' | 'checks'>, own: string): void {
  const named = [
    ...services.flatMap(({ name, partition, connect }) =>
      [partition, connect?.sidecarService?.partition].map(each => ['service', name, each]),
    ),
    ...checks.map(({ name, id, partition }) => ['check', name || id, partition]),
  ]
  const problems = named.flatMap(([kind, name, partition]) =>
    otherPartition(partition, own) === undefined
      ? []
      : `${kind} ${JSON.stringify(name)} is for the partition ${partition}, and this agent is in ${own}; remove the key, or define it on a host of that partition`,
  )
  if (problems.length > 0) throw new MeshError('invalid', [...new Set(problems)].join('\n'))
}

/** Returns a note for each setting that has no effect. Throws one error that lists all problems. */
export function checkDefinitions(definitions: Definitions): string[] {
  const { datacenter = 'dc1', services, checks, configEntries, connect, dataDir, enableLocalScriptChecks, enableScriptChecks } = definitions
  const scripts = enableLocalScriptChecks || enableScriptChecks ? 'files' : 'files-disabled'
  const problems: string[] = []
  const notes: string[] = []
  for (const service of services) {
    const problem = checkServiceDefinition(service, scripts)
    if (problem !== undefined) problems.push(`service ${JSON.stringify(service.name)}: ${problem.trimEnd()}`)
    else notes.push(...registrationNotes(service, datacenter).map(note => `service ${JSON.stringify(service.name)}: ${note}`))
  }
  for (const [i, check] of checks.entries()) {
    const problem = check.name ? checkCheck(check, scripts) : 'Missing check name'
    if (problem !== undefined) problems.push(`check ${JSON.stringify(check.name ?? check.id ?? i)}: ${problem}`)
  }
  for (const [i, input] of configEntries.bootstrap.entries()) {
    const parsed = parseConfigEntry(input, defaultPartition)
    if (parsed.ok) {
      notes.push(...entryNotes(parsed.value).map(note => `config_entries.bootstrap[${i}]: ${note}`))
      continue
    }
    const issues = parsed.issues.map(issue => (issue.path === '' ? issue.message : `${issue.path}: ${issue.message}`))
    problems.push(`config_entries.bootstrap[${i}]: ${issues.join('; ')}`)
  }
  if (!['', ...caProviders].includes(connect.caProvider))
    throw new MeshError('unsupported', `connect.ca_provider ${connect.caProvider} is not supported; use one of ${caProviders.join(', ')}`)
  try {
    const given = ownConfiguration({ provider: connect.caProvider, initialConfig: connect.caConfig })
    issuerSource(given, 'agent')
    if (given.configuration.config['IntermediatePKIPath'])
      notes.push("connect.ca_config.intermediate_pki_path has no effect: the issuer's key is kept by the servers, not by Vault")
  } catch (error) {
    const problem = `connect.ca_config: ${messageOf(error)}`
    // Only a new cluster uses the configuration of the built-in CA, so a mistake in it must not stop an existing cluster from starting.
    if (hasOwnData(dataDir) && ['', 'consul'].includes(connect.caProvider))
      notes.push(`${problem}; this cluster keeps the configuration that it has`)
    else problems.push(problem)
  }
  if (problems.length > 0) throw new MeshError('invalid', problems.join('\n'))
  return notes
}
