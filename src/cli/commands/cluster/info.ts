/** `isthmus info`: shows runtime information of the agent, by group. */
import type { Command } from 'commander'
import { doing } from '../../../api-client/errors.ts'
import { agentCommand, entriesByName, say } from '../../command.ts'
import type { CliContext } from '../../context.ts'

export function registerInfo(program: Command, context: CliContext): void {
  agentCommand(program, 'info', 'Show runtime information of the agent', context, async call => {
    const { Stats: stats } = await doing('querying agent', call.client.json('GET', '/v1/agent/self'))
    for (const [group, values] of entriesByName(stats ?? {})) {
      say(context, [`${group}:`, ...entriesByName(values).map(([key, value]) => `\t${key} = ${value}`)].join('\n'))
    }
  })
}
