/**
 * Declares and runs commands. `run` turns every error into a message and an exit code. This file also has the functions that commands share
 * for reading input and printing.
 */
import { Command, CommanderError, InvalidArgumentError } from 'commander'
import { awaitStart } from '../lib/host/starting-host.ts'
import type { ConfigFormat } from '../lib/text/document-format.ts'
import type { HttpFlags } from '../api-client/settings.ts'
import { apiDuration, readDuration } from '../lib/duration.ts'
import { messageOf } from '../lib/errors.ts'
import { compareText } from '../lib/collections/order.ts'
import { decodeText } from '../lib/text/text-file.ts'
import { checkText } from '../api-client/api-path.ts'
import { UserError } from '../lib/user-error.ts'
import { readStdin, readFile } from '../lib/host/user-input.ts'
import { normaliseArguments } from './arguments.ts'
import { AgentClient } from '../api-client/client.ts'
import { missingCommand, withoutNamespaces } from './consul-names.ts'
import type { CliContext } from './context.ts'
import { arrangeHelp } from './help.ts'
import { addressFlags, withHttpFlags } from './http-flags.ts'
import { limitPartitionFlag } from './partition-flag.ts'
import { errorWithFlags } from './with-flags.ts'
import { withOtherAgents, withDefaultAgent } from '../api-client/default-agent.ts'

export type Register = (program: Command, context: CliContext) => void

/** The commands that one file declares. `names` has their top-level names, such as `share` and `unshare`. */
export interface CommandGroup {
  names: readonly string[]
  /**
   * The command's line in the top-level help, so that the help need not load a slow file. A test checks that this line matches the file's
   * declaration.
   */
  listed?: readonly [usage: string, description: string]
  load: () => Promise<Register>
}

/** Parses the arguments, runs the command and returns the exit code. */
export async function run(args: readonly string[], commands: readonly CommandGroup[], context: CliContext): Promise<number> {
  const program = new Command('isthmus')
    .description('A service mesh for services that live in several independently run clusters.')
    .showSuggestionAfterError()
    .showHelpAfterError('For all commands, or all flags of a command: isthmus [COMMAND] --help')
    .exitOverride()
    .configureOutput({ writeOut: text => context.stdout.write(text), writeErr: text => context.stderr.write(text) })
  const asked = commands.find(({ names }) => names.includes(args[0] ?? ''))
  const onlyLists = /^(?:|help|--?h(?:elp)?|--?v(?:ersion)?)$/.test(args.join(' '))
  // Load only the requested command. Shell completion, `help COMMAND` and unknown commands need all of them.
  for (const group of asked && args[0] !== 'completion' ? [asked] : commands) {
    if (onlyLists && group.listed) program.command(group.listed[0]).description(group.listed[1])
    else (await group.load())(program, context)
  }
  arrangeHelp(program)
  try {
    await program.parseAsync(normaliseArguments(args, program), { from: 'user' })
    return 0
  } catch (error) {
    // Use the same exit codes as `consul` and a shell, such as 127 for an unknown command.
    if (error instanceof CommanderError) {
      if (error.code !== 'commander.unknownCommand') return error.exitCode
      const reason = missingCommand(args)
      if (reason !== undefined) context.stderr.write(`${reason}\n`)
      return asked === undefined ? 127 : error.exitCode
    }
    const message = messageOf(error)
    if (message !== '') context.stderr.write(`${message}\n`)
    return error instanceof UserError ? error.exitCode : 1
  }
}

export interface AgentCall<Flags extends object = object> {
  client: AgentClient
  flags: Flags
  args: string[]
  context: CliContext
  /** Flags such as --http-addr to append to suggested commands, so that those reach the same agent. */
  sameAgent: string
}

/** Declares a command that calls an agent. Adds the connection flags such as --http-addr, and passes an API client to `action`. */
// oxlint-disable-next-line typescript/no-unnecessary-type-parameters -- types the command's own options, which commander leaves untyped
export function agentCommand<Flags extends object>(
  parent: Command,
  name: string,
  description: string,
  context: CliContext,
  action: (call: AgentCall<Flags>) => Promise<void>,
): Command {
  const command = withoutNamespaces(withHttpFlags(parent.command(name).description(description)))
  const limited = limitPartitionFlag(command)
  command.action(async (...received: unknown[]) => {
    const flags = received.at(-2) as Flags & HttpFlags & { join?: string }
    if (flags.join !== undefined) {
      const { enrol } = await import('../api-client/enrolment.ts')
      if (/^eyJ.{100}/.test(flags.join)) throw new UserError('--join needs the name of a file that holds the token')
      Object.assign(flags, await enrol(await readTextValue(flags.join.replace(/^@?/, '@'), 'the enrolment file', context), flags, context))
    }
    // The proxies that `up` waits for have token files.
    if (flags.tokenFile === undefined) await awaitStart(context.env['HOME'])
    const client = new AgentClient({ ...(await withDefaultAgent(flags, context)), ...limited }, context)
    const call = { client, flags, args: command.args, context, sameAgent: addressFlags(flags) }
    try {
      await action(call)
    } catch (error) {
      throw await withOtherAgents(errorWithFlags(error, call), flags, context)
    } finally {
      // The module is imported on demand, because it loads zod, which slows the start.
      if (client.accessHeaders.length > 0) (await import('./access-report.ts')).printAccessHeaders(call, client.accessHeaders)
    }
  })
  return command
}

export function say(context: CliContext, text: string): void {
  context.stdout.write(`${text}\n`)
}

/** Parses a repeatable `KEY=VALUE` flag. */
export function collectPairs(text: string, before: Record<string, string> = {}): Record<string, string> {
  const at = text.indexOf('=')
  if (at < 1) throw new InvalidArgumentError('write key=value.')
  return { ...before, [text.slice(0, at)]: text.slice(at + 1) }
}

/** Collects the values of a repeatable flag. */
export function collectTexts(text: string, before: string[] = []): string[] {
  return [...before, text]
}

export function commaSeparated(text: string, before: string[] = []): string[] {
  return [
    ...before,
    ...text
      .split(',')
      .map(each => each.trim())
      .filter(each => each !== ''),
  ]
}

/** Parses a duration flag into milliseconds. All duration flags use this parser. */
export function durationMs(text: string): number {
  const ms = readDuration(text)
  if (ms === undefined) throw new InvalidArgumentError('write a duration, such as 500ms, 10s or 1m; a bare number means seconds.')
  return ms
}

/** Parses a duration flag into the text format that the HTTP API accepts. */
export function durationText(text: string): string {
  // This throws for an invalid duration.
  durationMs(text)
  return apiDuration(text)
}

export function wholeNumber(text: string): number {
  if (!/^\d{1,15}$/.test(text)) throw new InvalidArgumentError('write a whole number.')
  return Number(text)
}

export function parsePort(text: string): number {
  if (!/^[1-9]\d*$/.test(text) || Number(text) > 65_535) throw new InvalidArgumentError('write a port from 1 to 65535.')
  return Number(text)
}

export function parseConfigFormat(text: string): ConfigFormat {
  if (text !== 'hcl' && text !== 'json' && text !== 'yaml') throw new InvalidArgumentError('write hcl, json or yaml.')
  return text
}

export type Format = 'pretty' | 'json'

export function withFormat(command: Command): Command {
  return command.option('--format <format>', 'pretty or json', 'pretty')
}

export function checkFormat(format: string): Format {
  if (format !== 'pretty' && format !== 'json') throw new UserError('Invalid format, valid formats are {json|pretty}')
  return format
}

/** Reads a value given as text, as `@file`, or as `-` for standard input. With the latter two, secrets do not appear in the process list. */
export async function readValue(text: string, context: CliContext): Promise<Buffer> {
  if (text === '-') return readStdin(context)
  if (text.startsWith('@')) return readFile(text.slice(1))
  checkText(text, 'the value, which can be given as @file or as - for standard input,')
  return Buffer.from(text)
}

/** Like `readValue`, for text. `what` names the value in error messages. */
export async function readTextValue(text: string, what: string, context: CliContext): Promise<string> {
  return decodeText(await readValue(text, context), what)
}

/** Returns the entries of an object, sorted by key. */
export function entriesByName<T>(map: Record<string, T>): [string, T][] {
  return Object.entries(map).sort(([a], [b]) => compareText(a, b))
}

/** Formats rows as aligned columns. The last column is not padded. */
export function table(rows: readonly (readonly string[])[], gap = 2): string {
  const widths: number[] = []
  for (const row of rows) row.forEach((cell, i) => (widths[i] = Math.max(widths[i] ?? 0, cell.length)))
  const line = (row: readonly string[]) => row.map((cell, i) => (i === row.length - 1 ? cell : cell.padEnd(widths[i]! + gap))).join('')
  return rows.map(line).join('\n')
}

export function parseConnectionCount(text: string): number {
  if (!/^[1-9]\d{0,6}$/.test(text)) throw new InvalidArgumentError('write a number from 1 to 9999999.')
  return Number(text)
}
