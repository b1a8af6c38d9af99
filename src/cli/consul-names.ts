/** Handles the flags and commands of `consul` that isthmus does not support: ignores harmless ones, and refuses the others with a reason. */
import { InvalidArgumentError, Option, type Command } from 'commander'

/** Adds a hidden flag that is always refused, with the reason. */
export function refuseFlag(command: Command, flags: string, why: string): Command {
  return command.addOption(
    new Option(flags).hideHelp().argParser(() => {
      throw new InvalidArgumentError(why)
    }),
  )
}

/** Accepts --namespace only with the value `default`. */
export function withoutNamespaces(command: Command): Command {
  const only = (text: string) => {
    if (!/^(?:default)?$/i.test(text)) throw new InvalidArgumentError('namespaces are not supported; leave it out, or write "default".')
    return text
  }
  return command.addOption(new Option('--namespace <name>').hideHelp().argParser(only))
}

const absent: Readonly<Record<string, string>> = {
  exec: 'agents do not run commands for clients',
  keyring: 'write another key of encrypt into the files of the servers, then into those of new hosts',
  rtt: 'agents do not gossip, so they do not measure round trip times',
  troubleshoot: 'use isthmus why to find out why a call fails',
  'connect expose': 'write an ingress-gateway entry and an intention with isthmus config write',
  'connect proxy': 'run isthmus sidecar',
}

/** Explains why isthmus lacks this `consul` command, or what to use instead. Returns undefined for any other command. */
export function missingCommand(args: readonly string[]): string | undefined {
  const words = args.filter(each => !each.startsWith('-'))
  const name = [words.slice(0, 2).join(' '), words[0] ?? ''].find(each => Object.hasOwn(absent, each))
  return name === undefined ? undefined : `isthmus has no command ${name}: ${absent[name]}`
}
