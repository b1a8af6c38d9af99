/**
 * Declares `--partition` for every command that calls the API. Commands that act on the whole cluster or on one agent accept only
 * `default`, and ignore a partition set in the environment.
 */
import { InvalidArgumentError, Option, type Command } from 'commander'
import { partitionProblem } from '../api-client/settings.ts'
import { defaultPartition } from '../mesh/names/partition-name.ts'

/** The commands that have no partition, matched by their first words, with the reason to show in the error. */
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

/**
 * For a command that does not act on a partition, rejects any --partition but `default`. The result then overrides the flag with '', so
 * that the command's API client sends no partition.
 */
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

/** Returns the command's words without `isthmus`, each followed by a space, such as "acl mode ". */
function wordsOf(command: Command): string {
  return command.parent ? `${wordsOf(command.parent)}${command.name()} ` : ''
}
