/** An error whose message is written for the user of a command or of the in-process mesh. */
import { type AdviceText, plainText } from './text/advice.ts'

/** Ends a command: prints `message` to stderr, unless it is empty, and exits with `exitCode`. */
export class UserError extends Error {
  override readonly name = 'UserError'
  readonly exitCode: number
  /** The words of the commands in the message (lib/text/advice.ts). */
  declare readonly commands?: string[][]

  constructor(message: AdviceText, exitCode = 1, options?: ErrorOptions) {
    super(plainText(message), options)
    this.exitCode = exitCode
    if (typeof message !== 'string') this.commands = message.commands
  }
}
