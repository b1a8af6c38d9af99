/**
 * Errors with a code. The message says what is wrong and what the operator can do next. HTTP, gRPC, DNS and CLI each have one function that
 * turns a code into a reply; no other code chooses a status.
 */
import { type AdviceText, commandsIn, plainText } from './text/advice.ts'
import { readCommandsHeader } from './text/commands-header.ts'

/**
 * All codes of expected failures. `bad-request` means a malformed call; `invalid` means a well-formed call with values that make no sense.
 */
export type ErrorCode =
  | 'bad-request'
  | 'invalid'
  | 'not-found'
  | 'permission-denied'
  | 'unauthorized'
  | 'conflict'
  | 'too-large'
  | 'unavailable'
  | 'unsupported'
  | 'internal'

/** The step at which a connection to another cluster has failed. */
export const dialSteps = ['dns', 'egress-proxy', 'tcp', 'tls', 'tls-inspection', 'wrong-server', 'clock'] as const

/** The causes that clients tell apart. docs/api.md describes them. */
export type ErrorReason =
  | (typeof dialSteps)[number]
  | 'no-leader'
  | 'no-server'
  | 'no-gateway'
  | 'token-required'
  | 'already-bootstrapped'
  | 'node-missing'
  | 'needs-http'
  | 'app-needs-http'
  | 'mixed-protocols'
  | 'malformed-token'
  | 'peering-token-refused'
  | 'other-invitee'
  | 'name-in-use'
  | 'changed'

/** Response headers of a failed request: the error's reason, or else its code, its detail, and its command's words. */
export const errorHeader = 'X-Isthmus-Error'
export const errorDetailHeader = 'X-Isthmus-Error-Detail'
export const errorCommandHeader = 'X-Isthmus-Error-Command'

/** Returns the reason and the commands of a failed response, to pass them on. The words are percent-encoded, and separated by spaces. */
export function readErrorHeaders(
  headers: Record<string, string | string[] | undefined>,
): Pick<MeshError, 'reason' | 'command' | 'commands'> {
  const [reason, command] = [errorHeader, errorCommandHeader].map(name => headers[name.toLowerCase()]?.toString())
  return {
    reason: reason as ErrorReason | undefined,
    command: command?.split(' ').map(decodeURIComponent),
    commands: readCommandsHeader(headers),
  }
}

/** An expected failure. The message names the thing and ends with the next step. It never contains a secret. */
export class MeshError extends Error {
  override readonly name = 'MeshError'
  readonly code: ErrorCode

  declare readonly reason?: ErrorReason
  /** The cause and the next step, for an error whose message must be Consul's. */
  declare readonly detail?: string
  /** The words of the command with which the message ends (lib/text/advice.ts). */
  declare readonly command?: string[]
  /** The words of any other commands in the message. */
  declare readonly commands?: string[][]

  constructor(
    code: ErrorCode,
    message: AdviceText,
    options?: ErrorOptions & Pick<MeshError, 'reason' | 'detail' | 'command' | 'commands'>,
  ) {
    super(plainText(message), options)
    this.code = code
    if (options?.reason) this.reason = options.reason
    if (options?.detail) this.detail = options.detail
    if (options?.command) this.command = options.command
    const commands = options?.commands ?? commandsIn(message)
    if (commands?.length) this.commands = commands
  }
}

/** The message of anything thrown, for logs and for error texts that quote a cause. */
export function messageOf(error: unknown): string {
  // If every address of a host fails, such as both addresses of localhost, Node throws an AggregateError with an empty message and one
  // error for each address.
  if (error instanceof AggregateError && error.message === '') return error.errors.map(messageOf).join('; ')
  return error instanceof Error ? error.message : String(error)
}

/** Joins several problems in the format of Consul's errors. */
export function multiError(problems: readonly string[]): string {
  const count = problems.length === 1 ? '1 error' : `${problems.length} errors`
  return `${count} occurred:\n${problems.map(problem => `\t* ${problem}\n`).join('')}\n`
}

/** The codes of the HTTP statuses with which an agent refuses a request. After a server error, the request may still have taken effect. */
export const refusalCodes: Readonly<Record<number, ErrorCode>> = {
  400: 'bad-request',
  403: 'permission-denied',
  409: 'conflict',
  413: 'too-large',
}
