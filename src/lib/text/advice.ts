/** Advice as data: a text for people, and the words of its commands. No program needs to recognize a command in the text. */
import { shellWord } from './shell-word.ts'

export interface Advice {
  Advice: string
  /** Set if the text ends with a command for the agent that was asked, so that a client can append flags such as --http-addr. */
  Command?: string[] | undefined
  /** The words of any other commands for that agent, which can be anywhere in the text. */
  Commands?: string[][] | undefined
}

export function commandLine(words: readonly string[]): string {
  return words.map(each => shellWord(each)).join(' ')
}

export function advise(text: string, Command: string[]): Advice {
  return { Advice: `${text}: ${commandLine(Command)}`, Command }
}

/** A text with the commands in it that are for the agent that was asked. The text contains the `commandLine` of each. */
interface Advised {
  text: string
  commands: string[][]
}

/** Advice with any number of commands, also within a sentence. A plain string has none. */
export type AdviceText = string | Advised

/** Builds a command, as in isthmus`share ${name} --with ${caller}@${peer}`. A value needs no quoting, and an array is several words. */
export function isthmus(parts: TemplateStringsArray, ...values: (string | readonly string[])[]): Advised {
  const words = ['isthmus', '']
  for (const [at, part] of parts.entries())
    for (const [first = '', ...rest] of [part.split(' '), [values[at] ?? []].flat()]) words.push(words.pop()! + first, ...rest)
  const command = words.filter(Boolean)
  return { text: commandLine(command), commands: [command] }
}

/** Builds a command for another host or operator. It is plain text, so the CLI does not append its flags. */
export function isthmusThere(...command: Parameters<typeof isthmus>): string {
  return isthmus(...command).text
}

/** Builds a text that keeps the commands of its values, as in advised`Start one: ${isthmus`gateway`}`. */
export function advised(parts: TemplateStringsArray, ...values: AdviceText[]): AdviceText {
  const text = String.raw({ raw: parts }, ...values.map(plainText))
  const commands = commandsIn(...values)
  return commands ? { text, commands } : text
}

export function plainText(advice: AdviceText): string {
  return typeof advice === 'string' ? advice : advice.text
}

/** Returns the commands for a response, which has them beside the plain texts. Undefined if there are none. */
export function commandsIn(...texts: AdviceText[]): string[][] | undefined {
  const commands = texts.flatMap(each => (typeof each === 'string' ? [] : each.commands))
  return commands.length > 0 ? commands : undefined
}

/** Joins a plain text and its commands again, to pass them on. */
export function withCommands(text: string, commands: string[][] | undefined): AdviceText {
  return commands ? { text, commands } : text
}

export function adviceFields(advice: AdviceText): Advice {
  return typeof advice === 'string' ? { Advice: advice } : { Advice: advice.text, Commands: advice.commands }
}

export function adviceOf({ Advice, Command, Commands }: Advice): AdviceText {
  return withCommands(Advice, Command ? [...(Commands ?? []), Command] : Commands)
}

/** Adds warnings to a response, which has one list for the commands of all of them. */
export function addWarnings(response: { Warnings: string[]; Commands?: string[][] | undefined }, ...warnings: AdviceText[]): void {
  response.Warnings.push(...warnings.map(plainText))
  for (const command of commandsIn(...warnings) ?? []) (response.Commands ??= []).push(command)
}
