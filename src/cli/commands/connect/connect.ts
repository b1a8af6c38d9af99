/** `isthmus connect`: runs an Envoy or a gRPC client, sets up transparent proxying, and reads and changes the CA configuration. */
import type { Command } from 'commander'
import { doing } from '../../../api-client/errors.ts'
import { messageOf } from '../../../lib/errors.ts'
import { isObject } from '../../../lib/shape.ts'
import type { AgentClient } from '../../../api-client/client.ts'
import { UserError } from '../../../lib/user-error.ts'
import { readText } from '../../../lib/user-input.ts'
import { agentCommand, say } from '../../command.ts'
import { registerEnvoy } from './envoy.ts'
import { registerGrpc } from './grpc.ts'
import { registerDnsConfig } from './dns-config.ts'
import { registerRedirectTraffic } from './redirect-traffic.ts'
import type { CliContext } from '../../context.ts'

const configuration = '/v1/connect/ca/configuration'

export function registerConnect(program: Command, context: CliContext): void {
  const connect = program.command('connect').description('Manage the mesh')
  registerEnvoy(connect, context)
  registerGrpc(connect, context)
  registerRedirectTraffic(connect, context)
  registerDnsConfig(connect, context)
  const ca = connect.command('ca').description("Manage the cluster's CA")
  agentCommand(ca, 'get-config', 'Show the CA configuration', context, async call => {
    const found = await doing('querying CA configuration', call.client.json<unknown>('GET', configuration))
    say(context, JSON.stringify(found, undefined, '\t'))
  })
  agentCommand<{ configFile?: string; forceWithoutCrossSigning?: boolean }>(
    ca,
    'set-config',
    'Change the CA configuration',
    context,
    async call => {
      const { configFile, forceWithoutCrossSigning } = call.flags
      if (configFile === undefined) throw new UserError('The -config-file flag is required')
      const text = await doing('reading config file', readText(configFile, context))
      const body = { ...parsed(text), ...(forceWithoutCrossSigning ? { ForceWithoutCrossSigning: true } : {}) }
      const before = await activeRoot(call.client)
      await doing('setting CA configuration', call.client.call('PUT', configuration, { body }))
      say(context, 'Configuration updated!')
      if ((await activeRoot(call.client)) !== before) context.stderr.write(newRootWarning)
    },
  )
    .option('--config-file <file>', 'CA configuration as JSON, in the format of get-config; - for standard input')
    .option('--force-without-cross-signing', 'change the root even if the old root does not cross-sign the new one')
}

const newRootWarning =
  'Warning: the cluster has a new root. Replace every copy of data_dir/ca.pem within 7 days: after that, proxies and commands with an old --ca-file cannot reach their agent.\n'

async function activeRoot(client: AgentClient): Promise<string | undefined> {
  const roots = await client.json<{ ActiveRootID: string }>('GET', '/v1/connect/ca/roots').catch(() => undefined)
  return roots?.ActiveRootID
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
