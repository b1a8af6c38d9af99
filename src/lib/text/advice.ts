/** Advice as data: a text for people, and the words of the command with which it ends. No program needs to find the command in the text. */
import { shellWord } from './shell-word.ts'

export interface Advice {
  Advice: string
  /** Set if the text ends with a command for the agent that was asked, so that a client can append flags such as --http-addr. */
  Command?: string[] | undefined
}

export function commandLine(words: readonly string[]): string {
  return words.map(each => shellWord(each)).join(' ')
}

export function advise(text: string, Command: string[]): Advice {
  return { Advice: `${text}: ${commandLine(Command)}`, Command }
}
