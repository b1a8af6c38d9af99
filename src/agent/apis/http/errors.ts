/** Turns errors into HTTP status and body, for all endpoints. Bodies are plain text without internal details. */
import type { AdviceText } from '../../../lib/text/advice.ts'
import { commandsHeader } from '../../../lib/text/commands-header.ts'
import { type ErrorCode, MeshError, errorCommandHeader, errorDetailHeader, errorHeader } from '../../../lib/errors.ts'

/** Consul answers most invalid requests with 500, and clients match the body: do not change these to 400. */
export const statuses: Readonly<Record<ErrorCode, number>> = {
  'bad-request': 400,
  invalid: 500,
  'not-found': 404,
  'permission-denied': 403,
  unauthorized: 401,
  conflict: 409,
  'too-large': 413,
  unavailable: 503,
  unsupported: 500,
  internal: 500,
}

export interface ErrorReply {
  status: number
  body: string
  /** False for an unexpected error: the caller must log its details, and the client gets a generic message. */
  expected: boolean
}

export function errorReply(error: unknown): ErrorReply {
  if (error instanceof MeshError) return { status: statuses[error.code], body: error.message, expected: true }
  return { status: 500, body: 'internal error; see the log of this agent', expected: false }
}

/** The headers that let a client branch on an error without parsing its body. */
export function errorHeaders(error: unknown): Record<string, string> {
  if (!(error instanceof MeshError)) return { [errorHeader]: 'internal' }
  const { code, reason = code, detail, command, commands } = error
  // The conversion replaces lone surrogates, which cannot be encoded.
  const encoded = (text: string) => encodeURIComponent(Buffer.from(text).toString('utf8', 0, 1000))
  return {
    [errorHeader]: reason,
    ...(detail && { [errorDetailHeader]: encoded(detail) }),
    ...(command && { [errorCommandHeader]: command.map(encoded).join(' ') }),
    ...commandsHeader(commands),
  }
}

export function badRequest(message: AdviceText): MeshError {
  return new MeshError('bad-request', message)
}
