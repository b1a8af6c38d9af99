/** `isthmus connect ca`: reads and changes the CA's configuration, rotates its root, and drops compromised roots. */
import type { Command } from 'commander'
import { doing } from '../../../../api-client/errors.ts'
import { messageOf } from '../../../../lib/errors.ts'
import { isObject } from '../../../../lib/shape.ts'
import { UserError } from '../../../../lib/user-error.ts'
import { readText } from '../../../../lib/host/user-input.ts'
import { dropRootsPath, rotatePath, type RootChange } from '../../../../wire/cluster/ca-api.ts'
import { printAccess } from '../../../access-report.ts'
import { agentCommand, say, type AgentCall } from '../../../command.ts'
import type { CliContext } from '../../../context.ts'

const configuration = '/v1/connect/ca/configuration'
const dryRun = ['--dry-run', 'change nothing, and name the peers and hosts that would miss the change'] as const

export function registerCa(connect: Command, context: CliContext): void {
  const ca = connect.command('ca').description("Manage the cluster's CA")
  agentCommand(ca, 'get-config', 'Show the CA configuration', context, async call => {
    const found = await doing('querying CA configuration', call.client.json('GET', configuration))
    say(context, JSON.stringify(found, undefined, '\t'))
  })
  agentCommand(ca, 'set-config', 'Change the CA configuration', context, setConfig)
    .option('--config-file <file>', 'CA configuration as JSON, in the format of get-config; - for standard input')
    .option(
      '--force-without-cross-signing',
      'use the new root at once, although it locks out whoever lacks it; alone, it activates a staged root',
    )
  agentCommand(ca, 'rotate', "Replace the root, or renew the issuer of a company's CA", context, rotate).option(...dryRun)
  agentCommand(ca, 'drop-roots', 'Stop trusting compromised roots at once, and name who still does', context, dropRoots)
    .option('--all', 'drop every root, and sign with a new one')
    .option('--former', 'drop every root but the active one')
    .option(...dryRun)
}

async function setConfig({
  client,
  context,
  flags,
}: AgentCall<{ configFile?: string; forceWithoutCrossSigning?: boolean }>): Promise<void> {
  const { configFile, forceWithoutCrossSigning: isForced } = flags
  if (configFile === undefined && !isForced) throw new UserError('The -config-file flag is required')
  const given =
    configFile === undefined
      ? await doing('querying CA configuration', client.json('GET', configuration))
      : parsed(await doing('reading config file', readText(configFile, context)))
  await doing(
    'setting CA configuration',
    client.call('PUT', configuration, { body: { ...given, ...(isForced && { ForceWithoutCrossSigning: true }) } }),
  )
  say(context, 'Configuration updated!')
}

async function rotate(call: AgentCall<{ dryRun?: boolean }>): Promise<void> {
  const change = await doing('rotating the CA', call.client.json('POST', rotatePath, { body: { DryRun: call.flags.dryRun } }))
  if (!change.Absent && !change.Access) say(call.context, "The issuer is up to date with your company's CA.")
  print(call, change)
}

async function dropRoots(call: AgentCall<{ all?: boolean; former?: boolean; dryRun?: boolean }>): Promise<void> {
  const { all = false, former = false, dryRun: DryRun } = call.flags
  if (all === former) throw new UserError('give --all if the active root is compromised, or --former if only an earlier one is')
  const change = await doing('dropping the roots', call.client.json('POST', dropRootsPath, { body: { Active: all, DryRun } }))
  print(call, change)
  if (change.Access?.IsEnforced === false)
    throw new UserError('The roots are dropped here, but not everyone has followed. Take the steps above.')
}

function print(call: AgentCall<object>, { ActiveRootID, StagedRootID, Dropped, Absent, Access }: RootChange): void {
  const lines = [
    ...Dropped.map(id => `${Absent ? 'Would drop' : 'Dropped'} the root ${id}`),
    ...(StagedRootID ? [`The root ${StagedRootID} is staged, and becomes active once everyone has it.`] : []),
    ...(Absent ?? []).map(name => `Would miss the change: ${name}`),
  ]
  say(call.context, [...lines, Absent ? 'Dry run: nothing was changed.' : `The active root is ${ActiveRootID}`].join('\n'))
  if (Access) printAccess(call, [Access])
}

function parsed(text: string): object {
  let settings: unknown
  try {
    settings = JSON.parse(text)
  } catch (error) {
    throw new UserError(`Error parsing config file: ${messageOf(error)}`, 1, { cause: error })
  }
  if (isObject(settings)) return settings
  throw new UserError('Error parsing config file: not a JSON object; use the format of get-config')
}
