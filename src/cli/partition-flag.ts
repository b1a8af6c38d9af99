/** `--partition`. Every command of the API has it; those of the whole cluster or of one agent take only `default`, and ignore the environment. */
import { InvalidArgumentError, Option, type Command } from 'commander'
import { partitionProblem } from '../api-client/settings.ts'
import { defaultPartition } from '../mesh/names/partition-name.ts'

/** By the first words of commands: why they have no partition. */
const withoutPartition: readonly [words: RegExp, reason: string][] = [
  [/^(?:snapshot|operator|connect ca|acl bootstrap|acl mode|catalog datacenters) /, 'this command is for the whole cluster'],
  [/^(?:info|reload|leave|join|monitor|maint|acl set-agent-token) /, 'this command is for the agent that it calls'],
  [/^logout /, 'this command deletes its token, in whichever partition that is'],
  [/^partition /, 'this command takes the name of the partition as an argument, or by --name'],
]

export function partitionOption(): Option {
  const what = 'admin partition; default: that of the token, or else of the agent (ISTHMUS_PARTITION, CONSUL_PARTITION)'
  return new Option('--partition <name>', what).argParser(text => {
    const problem = partitionProblem(text)
    if (problem !== undefined) throw new InvalidArgumentError(`${problem}.`)
    return text.toLowerCase()
  })
}

/** Makes a command without a partition refuse the flag. Returns the flags that keep its client from naming one. */
export function limitPartitionFlag(command: Command): { partition?: '' } {
  const words = wordsOf(command)
  const reason = withoutPartition.find(([first]) => first.test(words))?.[1]
  if (reason === undefined) return {}
  const option = command.options.find(({ long }) => long === '--partition')!
  option.hideHelp().argParser(text => {
    if (text !== '' && text.toLowerCase() !== defaultPartition) throw new InvalidArgumentError(`${reason}; leave the flag out.`)
    return ''
  })
  return { partition: '' }
}

/** Without the name of the program; each is followed by a blank. */
function wordsOf(command: Command): string {
  return command.parent ? `${wordsOf(command.parent)}${command.name()} ` : ''
}
