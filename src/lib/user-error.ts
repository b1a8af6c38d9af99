/** An error whose message is written for the user of a command or of the in-process mesh. */

/** Ends a command: prints `message` to stderr, unless it is empty, and exits with `exitCode`. */
export class UserError extends Error {
  override readonly name = 'UserError'
  readonly exitCode: number

  constructor(message: string, exitCode = 1, options?: ErrorOptions) {
    super(message, options)
    this.exitCode = exitCode
  }
}
