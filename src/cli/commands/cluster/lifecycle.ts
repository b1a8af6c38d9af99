/** `isthmus reload`, `leave`, `join`, `force-leave`, `monitor` and `maint`: control a running agent. */
import type { Command } from 'commander'
import { apiPath } from '../../../api-client/api-path.ts'
import { warnOf } from '../../../api-client/client.ts'
import { doing } from '../../../api-client/errors.ts'
import { UserError } from '../../../lib/user-error.ts'
import { agentCommand, entriesByName, say } from '../../command.ts'
import type { CliContext } from '../../context.ts'
import { messageOf } from '../../../lib/errors.ts'
import type { CheckJson } from '../../../wire/api/catalog.ts'
import { interruption } from '../../process/interruption.ts'

export function registerLifecycle(program: Command, context: CliContext): void {
  agentCommand(program, 'reload', "Reload the agent's configuration", context, async call => {
    const { body, headers } = await doing('reloading', call.client.call('PUT', '/v1/agent/reload'))
    say(context, 'Configuration reload triggered')
    warnOf({ headers }, 'Not applied', context)
    if (body.length > 0) context.stderr.write(notRegistered(call.client.parse(body)))
  })
  agentCommand(program, 'leave', 'Shut the agent down gracefully', context, async call => {
    await doing('leaving', call.client.call('PUT', '/v1/agent/leave'))
    say(context, 'Graceful leave complete')
  })
  registerMembership(program, context)
  registerMonitor(program, context)
  registerMaint(program, context)
}

/** Formats the service and check definitions that the catalog rejected during a reload. */
function notRegistered({ NotRegistered: refused = {} }: { NotRegistered?: Record<string, string> }): string {
  const lines = entriesByName(refused).map(([what, reason]) => `  ${what}: ${reason}\n`)
  if (lines.length === 0) return ''
  return `Not in the catalog:\n${lines.join('')}Where a permission is missing, register the service again with another token; for files, set acl.tokens.config_file_service_registration, or token in the definition.\n`
}

/** Declares `join` and `force-leave`. Agents do not gossip, so `join` fails for any address but the agent's own. */
function registerMembership(program: Command, context: CliContext): void {
  agentCommand<{ wan?: boolean }>(
    program,
    'join',
    'Unsupported; use "agent --join" for hosts, and "peering" for clusters',
    context,
    async call => {
      if (call.args.length === 0) throw new UserError('At least one address to join must be specified.')
      const query = { wan: call.flags.wan ? '1' : undefined }
      let joined = 0
      for (const address of call.args) {
        try {
          await doing(`joining address '${address}'`, call.client.call('PUT', apiPath('/v1/agent/join/*', address), { query }))
          joined += 1
        } catch (error) {
          context.stderr.write(`${messageOf(error)}\n`)
        }
      }
      if (joined === 0) throw new UserError('Failed to join any nodes.')
      say(context, `Successfully joined cluster by contacting ${joined} nodes.`)
    },
  )
    .argument('[addresses...]')
    .option('--wan', 'join as a server of another datacenter')
  agentCommand<{ prune?: boolean; wan?: boolean }>(program, 'force-leave', 'Remove a failed member', context, async call => {
    const [name, ...more] = call.args
    if (name === undefined || more.length > 0) throw new UserError('A single node name must be specified to force leave.')
    const query = { prune: call.flags.prune ? '1' : undefined, wan: call.flags.wan ? '1' : undefined }
    await doing('force leaving', call.client.call('PUT', apiPath('/v1/agent/force-leave/*', name), { query }))
  })
    .argument('[node]')
    .option('--prune', 'also remove it from the list of members; given its id, also while it is connected')
    .option('--wan', 'only as a server of another datacenter')
}

function registerMonitor(program: Command, context: CliContext): void {
  agentCommand<{ logLevel?: string; logJson?: boolean }>(program, 'monitor', "Stream the agent's log", context, async call => {
    const { logLevel, logJson } = call.flags
    const { signal: interrupted, close } = interruption()
    const signal = context.unread ? AbortSignal.any([interrupted, context.unread]) : interrupted
    const query = { loglevel: logLevel, logjson: logJson ? '' : undefined }
    const stream = call.client.stream('GET', '/v1/agent/monitor', { query, signal }, chunk => void context.stdout.write(chunk))
    await doing('starting monitor', stream).finally(close)
    if (!signal.aborted) say(context, '\nRemote side ended the monitor! This usually means that the agent has stopped.')
  })
    .option('--log-level <level>', 'trace, debug, info, warn or err')
    .option('--log-json', 'log lines as JSON')
}

interface MaintFlags {
  enable?: boolean
  disable?: boolean
  reason?: string
  service?: string
}

function registerMaint(program: Command, context: CliContext): void {
  agentCommand<MaintFlags>(program, 'maint', 'Enable or disable the maintenance mode of the node or a service', context, async call => {
    const { enable = false, disable = false, reason, service } = call.flags
    if (enable && disable) throw new UserError('Only one of -enable or -disable may be provided')
    if (!enable && reason !== undefined) throw new UserError('Reason may only be provided with -enable')
    if (!enable && !disable && service !== undefined) throw new UserError('Service requires either -enable or -disable')
    const self = await doing('querying Consul agent', call.client.json('GET', '/v1/agent/self'))
    if (!enable && !disable) {
      const checks = await doing('getting checks', call.client.json('GET', '/v1/agent/checks'))
      for (const check of Object.values(checks)) describe(check, self.Config.NodeName, context)
      return
    }
    const what = service === undefined ? 'node' : 'service'
    const path = service === undefined ? '/v1/agent/maintenance' : apiPath('/v1/agent/service/maintenance/*', service)
    const query = { enable: String(enable), reason: enable ? (reason ?? '') : undefined }
    await doing(`${enable ? 'enabling' : 'disabling'} ${what} maintenance`, call.client.call('PUT', path, { query }))
    const state = `maintenance is now ${enable ? 'enabled' : 'disabled'}`
    say(context, service === undefined ? `Node ${state}` : `Service ${state} for ${JSON.stringify(service)}`)
  })
    .option('--enable', 'enable maintenance mode')
    .option('--disable', 'disable maintenance mode')
    .option('--reason <text>', 'with --enable: the reason')
    .option('--service <id>', 'a service instead of the whole node')
}

function describe(check: CheckJson, node: string, context: CliContext): void {
  if (check.CheckID === '_node_maintenance') say(context, `Node:\n  Name:   ${node}\n  Reason: ${check.Notes}\n`)
  else if (check.CheckID.startsWith('_service_maintenance:'))
    say(context, `Service:\n  ID:     ${check.ServiceID}\n  Reason: ${check.Notes}\n`)
}
