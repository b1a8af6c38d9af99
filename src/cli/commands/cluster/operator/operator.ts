/** `isthmus operator`: shows the servers of the cluster and its usage. */
import type { Command } from 'commander'
import { doing } from '../../../../api-client/errors.ts'
import { UserError } from '../../../../lib/user-error.ts'
import type { AutopilotJson, AutopilotState, AutopilotServer } from '../../../../wire/api/operator.ts'
import { agentCommand, durationText, entriesByName, say, table, wholeNumber } from '../../../command.ts'
import type { CliContext } from '../../../context.ts'
import { registerKey } from './key.ts'
import { registerUsage } from './usage.ts'

export function registerOperator(program: Command, context: CliContext): void {
  const operator = program.command('operator').description('Show the servers of the cluster and its usage')
  registerRaft(operator, context)
  registerAutopilot(operator, context)
  registerUsage(operator, context)
  registerKey(operator, context)
  registerRecovery(operator, context)
}

function registerRecovery(operator: Command, context: CliContext): void {
  const raise = 'Make proxies, agents and peers accept this server after they have seen a later one'
  agentCommand(operator, 'raise-generation', raise, context, async call => {
    const query = { after: call.args[0] }
    const { Generation } = await doing('raising the generation', call.client.json('PUT', '/v1/operator/generation', { query }))
    say(
      context,
      `The generation is ${Generation} now. Proxies, agents and peers accept this server when they next connect, and then refuse the other one`,
    )
  }).argument('<generation>', 'the generation that they have seen, as "isthmus check" names it')
  agentCommand(operator, 'acknowledge-rollback', 'Accept the access that a restore of etcd has brought back', context, async call => {
    const wasReported = await doing('acknowledging the restore of etcd', call.client.json('DELETE', '/v1/operator/rollback'))
    say(context, wasReported ? 'Acknowledged the restore of etcd' : 'No restore of etcd is reported')
  })
}

function registerRaft(operator: Command, context: CliContext): void {
  const raft = operator.command('raft').description('Manage the servers')
  agentCommand(raft, 'list-peers', 'List the servers', context, async call => {
    const { Servers: servers } = await doing('getting peers', call.client.json('GET', '/v1/operator/raft/configuration'))
    // Compare with the highest index: the servers are queried concurrently, so a follower may report a higher one than the leader.
    const last = Math.max(...servers.map(each => each.LastIndex))
    const rows = servers.map(each => {
      const state = each.Leader ? 'leader' : 'follower'
      // A LastIndex of 0 means that the server did not respond.
      const isKnown = each.LastIndex > 0
      const trails = each.Leader || !isKnown ? '-' : `${last - each.LastIndex} commits`
      const index = isKnown ? String(each.LastIndex) : '-'
      return [each.Node, each.ID, each.Address, state, String(each.Voter), each.ProtocolVersion, index, trails]
    })
    say(context, table([['Node', 'ID', 'Address', 'State', 'Voter', 'RaftProtocol', 'Commit Index', 'Trails Leader By'], ...rows]))
  })
  agentCommand<{ address?: string; id?: string }>(
    raft,
    'remove-peer',
    'Unsupported; use leave or force-leave --prune',
    context,
    async call => {
      const { address, id } = call.flags
      if (!address && !id) throw new UserError('Error removing peer: an address or id is required for the peer to remove')
      if (address && id) throw new UserError('Error removing peer: cannot give both an address and id')
      await doing('removing peer', call.client.call('DELETE', '/v1/operator/raft/peer', { query: { address, id } }))
      say(context, `Removed peer with ${address ? `address ${JSON.stringify(address)}` : `id ${JSON.stringify(id)}`}`)
    },
  )
    .option('--address <address:port>', 'address of the server')
    .option('--id <id>', 'id of the server')
  agentCommand<{ id?: string }>(raft, 'transfer-leader', 'Transfer leadership to another server', context, async call => {
    const query = { id: call.flags.id }
    await doing('transferring leadership', call.client.call('POST', '/v1/operator/raft/transfer-leader', { query }))
    say(context, 'Success')
  }).option('--id <id>', 'id of the new leader')
}

const configuration = '/v1/operator/autopilot/configuration'

function registerAutopilot(operator: Command, context: CliContext): void {
  const autopilot = operator.command('autopilot').description("Manage Consul's autopilot settings, which have no effect with one server")
  agentCommand(autopilot, 'get-config', 'Show the settings', context, async call => {
    const found = await doing('querying Autopilot configuration', call.client.json('GET', configuration))
    const shown = {
      CleanupDeadServers: found.CleanupDeadServers,
      LastContactThreshold: found.LastContactThreshold,
      MaxTrailingLogs: found.MaxTrailingLogs,
      MinQuorum: found.MinQuorum,
      ServerStabilizationTime: found.ServerStabilizationTime,
      RedundancyZoneTag: found.RedundancyZoneTag,
      DisableUpgradeMigration: found.DisableUpgradeMigration,
      UpgradeVersionTag: found.UpgradeVersionTag,
    }
    for (const [name, value] of Object.entries(shown))
      say(context, `${name} = ${name.endsWith('Tag') ? JSON.stringify(value) : String(value)}`)
  })
  const changes: [flag: string, key: keyof AutopilotJson, what: string, read?: (text: string) => unknown][] = [
    ['last-contact-threshold <duration>', 'LastContactThreshold', 'maximum time without contact to a server', durationText],
    ['max-trailing-logs <number>', 'MaxTrailingLogs', 'maximum number of log entries that a server may lag behind', wholeNumber],
    ['min-quorum <number>', 'MinQuorum', 'minimum number of servers', wholeNumber],
    ['server-stabilization-time <duration>', 'ServerStabilizationTime', 'time that a new server must be stable', durationText],
    ['redundancy-zone-tag <tag>', 'RedundancyZoneTag', 'metadata key with the zone of a server'],
    ['upgrade-version-tag <tag>', 'UpgradeVersionTag', 'metadata key with the version of a server'],
  ]
  const set = agentCommand<Record<string, unknown>>(autopilot, 'set-config', 'Change settings', context, async call => {
    const {
      CreateIndex: _created,
      ModifyIndex: index,
      ...before
    } = await doing('querying Autopilot configuration', call.client.json('GET', configuration))
    const given = [...changes.map(([, key]) => key), 'CleanupDeadServers', 'DisableUpgradeMigration'].map(
      key => [key, call.flags[key.charAt(0).toLowerCase() + key.slice(1)]] as const,
    )
    const body = { ...before, ...Object.fromEntries(given.filter(([, value]) => value !== undefined)) }
    const written = await doing('setting Autopilot configuration', call.client.json('PUT', configuration, { query: { cas: index }, body }))
    if (!written) throw new UserError('Configuration could not be atomically updated, please try again')
    say(context, 'Configuration updated!')
  })
  for (const [flag, , what, read] of changes) {
    if (read) set.option(`--${flag}`, what, read)
    else set.option(`--${flag}`, what)
  }
  for (const flag of ['cleanup-dead-servers', 'disable-upgrade-migration']) {
    set.option(`--${flag}`, `whether to ${flag.replaceAll('-', ' ')}`).option(`--no-${flag}`, `do not ${flag.replaceAll('-', ' ')}`)
  }
  registerState(autopilot, context)
}

function registerState(autopilot: Command, context: CliContext): void {
  agentCommand<{ format: string }>(autopilot, 'state', 'Show the health of the servers', context, async call => {
    const { format } = call.flags
    if (format !== 'pretty' && format !== 'json') throw new UserError(`Unknown format: ${format}`)
    const state = await doing('querying Autopilot state', call.client.json('GET', '/v1/operator/autopilot/state'))
    say(context, format === 'json' ? JSON.stringify(state, undefined, 4) : describe(state))
  }).option('--format <format>', 'pretty or json', 'pretty')
}

function describe(state: AutopilotState): string {
  const servers = entriesByName(state.Servers)
  return [
    `Healthy:                      ${state.Healthy}`,
    `Failure Tolerance:            ${state.FailureTolerance}`,
    `Optimistic Failure Tolerance: ${state.OptimisticFailureTolerance}`,
    `Leader:                       ${state.Leader}`,
    'Voters:',
    ...state.Voters.map(id => `   ${id}`),
    'Servers:',
    ...servers.flatMap(([id, server]) => [`   ${id}`, ...describeServer(server)]),
    ...(state.StoreMembers ? ['Members of etcd:'] : []),
    ...(state.StoreMembers ?? []).map(
      each => `   ${each.Name} ${each.Address}: ${each.Healthy ? 'healthy' : (each.Problem ?? 'does not answer')}`,
    ),
    '',
  ].join('\n')
}

function describeServer(server: AutopilotServer): string[] {
  const rows: [string, unknown][] = [
    ['Name', server.Name],
    ['Address', server.Address],
    ['Version', server.Version],
    ['Status', server.Status],
    ['Node Type', server.NodeType],
    ['Node Status', server.NodeStatus],
    ['Healthy', server.Healthy],
    ['Last Contact', server.LastContact],
    ['Last Term', server.LastTerm],
    ['Last Index', server.LastIndex],
  ]
  const meta = entriesByName(server.Meta)
  return [
    ...rows.map(([name, value]) => `      ${`${name}:`.padEnd(16)} ${String(value)}`),
    ...(meta.length > 0 ? ['      Meta', ...meta.map(([key, value]) => `         ${JSON.stringify(key)}: ${JSON.stringify(value)}`)] : []),
  ]
}
