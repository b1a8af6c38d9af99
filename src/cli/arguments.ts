/**
 * Converts flags in Consul's spelling (`-http-addr=x`, `-cas=true`, values that begin with a dash) for commander, by the rules of Go's flag package.
 * Unknown flags are kept, so that commander names them wherever they stand. Only a stored value and a program's arguments may look like flags.
 */
import type { Command, Option } from 'commander'

/** Mail programs turn two hyphens into a dash. */
const longDash = /^[\u2013\u2014](?=.)/
/** A word such as `-duraton` is a long flag, even if it is mistyped, and not `-d uraton`. */
const longWord = /^-[a-z]{2}[a-z\d_-]*(?:=|$)/
/** The names of the arguments that are passed on as they are. */
const verbatimArguments = new Set(['value', 'token', 'child', 'program', 'envoy-flags'])

export function normaliseArguments(given: readonly string[], program: Command): string[] {
  const args = [...given]
  const out: string[] = []
  const operands: string[] = []
  let command = program
  for (let i = 0; i < args.length; i++) {
    const arg = args[i]!
    // For a command that runs a program, the first positional argument ends the command's own flags, as in Go.
    if (operands.length > 0 && runsProgram(command)) return [...out, '--', ...operands, ...args.slice(i)]
    if (arg === '--') return [...out, ...separated([...operands, ...args.slice(i + 1)], true)]
    if (isCluster(arg, command)) {
      args.splice(i + 1, 0, arg.slice(0, 2), `-${arg.slice(2)}`)
      continue
    }
    const named = /^--?([A-Za-z][A-Za-z0-9-]*)(?:=([\s\S]*))?$/.exec(longForm(arg, command))
    const option = named ? findOption(command, named[1]!) : undefined
    // Single-letter flags such as -h are left for commander, unless the command declares a long flag with that name.
    const flag = named && (option || named[1]!.length > 1) ? named : undefined
    const inner = command.commands.find(each => each.name() === arg || each.aliases().includes(arg))
    if (inner) {
      out.push(arg)
      command = inner
      continue
    }
    if (!option && isOperand(arg, command, operands.length)) {
      operands.push(arg)
      continue
    }
    // A command that allows unknown options does so for its arrow, and would take the flag for a name.
    if (!option && takesArrow(command) && !/^--?h(?:elp)?$/.test(arg)) command.error(`error: unknown option '${arg}'`)
    if (!flag) {
      out.push(arg.replace(longDash, '-$&'))
      continue
    }
    const [, name, value] = flag as unknown as [string, string, string | undefined]
    if (option?.isBoolean() || option?.negate) out.push(...booleanFlag(command, name, value))
    else if (option && value === undefined && args[i + 1] !== undefined && !(option.optional && args[i + 1]!.startsWith('-'))) {
      // Join the flag and its value with `=`, because the value may begin with a dash.
      out.push(`--${name}=${args[i + 1]}`)
      i += 1
    } else out.push(value === undefined ? `--${name}` : `--${name}=${value}`)
  }
  return [...out, ...separated(operands, false)]
}

/**
 * Inserts `--` before the positional arguments if one of them begins with a dash. The first argument is not checked, so that commander
 * reports a dash there as an unknown flag. `forced` means that the user wrote `--`, which is then always kept.
 */
function separated(operands: string[], forced: boolean): string[] {
  const dashed = operands.slice(forced ? 0 : 1).some(each => each.startsWith('-') && each !== '-')
  return forced || dashed ? ['--', ...operands] : operands
}

function findOption(command: Command, name: string): Option | undefined {
  for (let at: Command | null = command; at; at = at.parent) {
    const found = at.options.find(option => option.long === `--${name}`)
    if (found) return found
  }
  return undefined
}

/** Recognizes short flags that are written as one word, such as `-sI`. */
function isCluster(arg: string, command: Command): boolean {
  const [first, second] = [arg.slice(0, 2), `-${arg[2]}`].map(flag => command.options.find(({ short }) => short === flag))
  return first?.isBoolean() === true && second !== undefined && !longWord.test(arg)
}

/** Converts `-c`, `-c8` and `-XPOST` to the long flag. */
function longForm(arg: string, command: Command): string {
  const option = command.options.find(({ short }) => short === arg.slice(0, 2))
  if (option?.long === undefined || longWord.test(arg)) return arg
  if (arg.length === 2) return option.long
  return option.isBoolean() ? arg : `${option.long}=${arg.slice(2).replace(/^=/, '')}`
}

/** Decides whether a word that is no known flag is the positional argument at `position`, or else an unknown flag. */
function isOperand(arg: string, command: Command, position: number): boolean {
  const last = command.registeredArguments.at(-1)
  const argument = command.registeredArguments[position] ?? (last?.variadic ? last : undefined)
  // After an unknown subcommand, the error must name that word, and not its flags.
  if (position > 0 && last === undefined && command.commands.length > 0) return true
  if (position > 0 && verbatimArguments.has(argument?.name() ?? '')) return true
  if (takesArrow(command) && arg.startsWith('->')) return true
  const isSingle = argument?.variadic === false
  return longDash.test(arg) || /^-\d/.test(arg) ? isSingle : !/^-./.test(arg)
}

function takesArrow(command: Command): boolean {
  return command.registeredArguments.at(-1)?.name() === 'call'
}

function runsProgram(command: Command): boolean {
  return command.registeredArguments.at(-1)?.name() === 'child'
}

/** `-cas=true` becomes `--cas`. `-cas=false` becomes `--no-cas` if that exists, and is dropped otherwise. Commander refuses other values. */
function booleanFlag(command: Command, name: string, value: string | undefined): string[] {
  if (value === undefined || /^(?:1|t|true)$/i.test(value)) return [`--${name}`]
  if (!/^(?:0|f|false)$/i.test(value)) return [`--${name}=${value}`]
  return findOption(command, `no-${name}`) ? [`--no-${name}`] : []
}
