/** `isthmus watch`: prints data of the agent, or runs a program with it as standard input, at the start and whenever the data changes. */
import { InvalidArgumentError, type Command } from 'commander'
import { doing } from '../../../api-client/errors.ts'
import { UserError } from '../../../lib/user-error.ts'
import { Child } from '../../process/child.ts'
import { agentCommand, collectTexts, say } from '../../command.ts'
import type { CliContext } from '../../context.ts'
import { interruption } from '../../process/interruption.ts'
import { unquotedFlags } from './kv/api.ts'
import { watchView, readView, viewOf, views, type WatchParameters } from '../../watch-view.ts'

interface Flags extends WatchParameters {
  shell: boolean
}

export function registerWatch(program: Command, context: CliContext): void {
  agentCommand<Flags>(program, 'watch', 'Show data of the agent, or run a program whenever it changes', context, async call => {
    const { client, flags, args } = call
    const view = viewOf(flags)
    const { filter, shell } = flags
    if (args.length > 0) {
      const { signal, close } = interruption()
      const handle = (text: string, index: string) => run(text, index, args, shell, signal, context)
      const failed = (why: string, retryMs: number) => void context.stderr.write(`Watch failed, retrying in ${retryMs / 1000}s: ${why}\n`)
      return watchView({ client, view, filter, signal, handle, failed }).finally(close)
    }
    const { value } = await doing('querying Consul agent', readView(client, view, { filter }))
    say(context, unquotedFlags(JSON.stringify(value ?? null, undefined, 4)))
  })
    .argument('[child...]', 'program to run, with its arguments; without one the data is printed')
    .option('--type <type>', `what to watch: ${Object.keys(views).join(', ')}`)
    .option('--key <key>', 'for type key')
    .option('--prefix <prefix>', 'for type keyprefix')
    .option('--service <name>', 'for types service and checks')
    .option('--tag <tag>', 'for type service: only instances with this tag; repeatable', collectTexts)
    .option('--passingonly <bool>', 'for type service: only instances whose checks pass', bool)
    .option('--state <state>', 'for type checks: only those with this status')
    .option('--name <name>', 'for type event: only events with this name')
    .option('--peer <name>', 'for types services, nodes, service and checks: those that this peer exports')
    .option('--filter <expression>', 'only data that matches this filter expression')
    .option('--shell', 'run the program in a shell (the default)', true)
    .option('--no-shell', 'run the program without a shell')
}

function bool(text: string): boolean {
  if (text !== 'true' && text !== 'false') throw new InvalidArgumentError('write true or false.')
  return text === 'true'
}

async function run(text: string, index: string, args: string[], shell: boolean, signal: AbortSignal, context: CliContext) {
  const child = new Child(args, { shell, env: { CONSUL_INDEX: index }, stdin: { text: `${text}\n` } }, context)
  const stop = () => void child.stop()
  signal.addEventListener('abort', stop, { once: true })
  // Does not wait for background processes that the program has started.
  const { problem } = await child.exited
  signal.removeEventListener('abort', stop)
  if (signal.aborted) await child.ended
  else if (problem !== undefined) throw new UserError(`Error executing handler: ${problem}`)
}
