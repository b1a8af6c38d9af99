/**
 * Converts flags in Consul's spelling (`-http-addr=x`, `-cas=true`, values that begin with a dash) for commander, by the rules of Go's flag package.
 * Unknown flags are kept, so that commander reports them. After the first argument, an unknown flag is an argument, as in Go, unless the
 * command takes a list of names.
 */
import type { Command, Option } from 'commander'

export function normaliseArguments(args: readonly string[], program: Command): string[] {
  const out: string[] = []
  const operands: string[] = []
  let command = program
  for (let i = 0; i < args.length; i++) {
    const arg = args[i]!
    // For a command that runs a program, the first positional argument ends the command's own flags, as in Go.
    if (operands.length > 0 && runsProgram(command)) return [...out, '--', ...operands, ...args.slice(i)]
    if (arg === '--') return [...out, ...separated([...operands, ...args.slice(i + 1)], true)]
    const named = /^--?([A-Za-z][A-Za-z0-9-]*)(?:=([\s\S]*))?$/.exec(arg)
    const option = named ? findOption(command, named[1]!) : undefined
    // Single-letter flags such as -h are left for commander, unless the command declares a long flag with that name.
    const flag = named && (option || named[1]!.length > 1) ? named : undefined
    const inner = command.commands.find(each => each.name() === arg || each.aliases().includes(arg))
    if (inner) {
      out.push(arg)
      command = inner
      continue
    }
    // Mail programs turn two hyphens into a dash.
    if (!flag && takesList(command) && /^[-\u2013\u2014]./.test(arg)) {
      out.push(arg.replace(/^[\u2013\u2014]/, '-$&'))
      continue
    }
    if (!flag || (!option && operands.length > 0 && !takesList(command))) {
      operands.push(arg)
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

/** Such a command would run with a mistyped flag as one more name. The exceptions take a program's flags, or the arrow of a call. */
function takesList(command: Command): boolean {
  const last = command.registeredArguments.at(-1)
  return last?.variadic === true && !['child', 'program', 'envoy-flags', 'call'].includes(last.name())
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
