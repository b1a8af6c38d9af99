/** `isthmus event`: fires a user event. */
import type { Command } from 'commander'
import { apiPath } from '../../../api-client/api-path.ts'
import { doing } from '../../../api-client/errors.ts'
import { UserError } from '../../../lib/user-error.ts'
import { agentCommand, say } from '../../command.ts'
import type { CliContext } from '../../context.ts'

interface Flags {
  name?: string
  node?: string
  service?: string
  tag?: string
}

export function registerEvent(program: Command, context: CliContext): void {
  agentCommand<Flags>(program, 'event', 'Fire a user event', context, async call => {
    const { name, node, service, tag } = call.flags
    if (!name) throw new UserError('Event name must be specified')
    const [payload] = call.args
    if (tag && !service) throw new UserError('Cannot provide tag filter without service filter.')
    const body = payload === undefined ? undefined : Buffer.from(payload)
    const fired = await doing(
      'firing event',
      call.client.json('PUT', apiPath('/v1/event/fire/*', name), { query: { node, service, tag }, body }),
    )
    say(context, `Event ID: ${fired.ID}`)
  })
    .argument('[payload]')
    .option('--name <name>', 'name of the event')
    .option('--node <pattern>', 'only for nodes whose name matches this regular expression')
    .option('--service <pattern>', 'only for nodes with a service that matches this regular expression')
    .option('--tag <pattern>', 'with --service: only for services with a tag that matches this regular expression')
}
