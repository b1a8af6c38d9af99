/** The errors of a command that cannot talk to an agent. Each starts with Go's wording, which scripts look for, and ends with the next step. */
import type { PeerCertificate } from 'node:tls'
import type { AdviceText } from '../lib/text/advice.ts'
import { messageOf } from '../lib/errors.ts'
import { UserError } from '../lib/user-error.ts'
import { withNextStep, type FailureCode } from './next-steps.ts'

/** The agent that a command tried to reach. */
export interface Dialled {
  /** The agent's address as messages show it. */
  shown: string
  /** The file or directory that the CA was read from. */
  authority: string | undefined
}

const absentCodes = /^(?:ECONNREFUSED|ENOENT|ENOTFOUND|EAI_AGAIN|EHOSTUNREACH|ENETUNREACH|ETIMEDOUT)$/
const verbs: Record<string, string> = { GET: 'Get', PUT: 'Put', POST: 'Post', DELETE: 'Delete' }

class AbsentAgentError extends UserError {}

export function unreachable(method: string, url: string, dialled: Dialled, error: unknown): UserError {
  const code = (error as NodeJS.ErrnoException).code ?? (error as { errors?: NodeJS.ErrnoException[] }).errors?.[0]?.code ?? ''
  const { cause, next } = tlsProblem(code, error, dialled) ?? {
    cause: dialProblem(code, dialled.shown, error),
    next: nextStep(code, dialled.shown),
  }
  return new (absentCodes.test(code) ? AbsentAgentError : UserError)(`${verbs[method] ?? method} "${url}": ${cause}\n${next}`, 1, {
    cause: error,
  })
}

/** True if the error, or one that it wraps, says that no agent is at the address. */
export function isNothingAnswers(error: unknown): boolean {
  return error instanceof AbsentAgentError || (error instanceof Error && isNothingAnswers(error.cause))
}

/** True if the error or one of its causes says that the agent's certificate is expired or not yet valid. Correcting a clock may fix that. */
export function isOutOfDate(error: unknown): boolean {
  if (!(error instanceof Error)) return false
  const { code } = error as NodeJS.ErrnoException
  return code === 'CERT_HAS_EXPIRED' || code === 'CERT_NOT_YET_VALID' || isOutOfDate(error.cause)
}

/** True for the response that an HTTPS port gives to plain HTTP, in isthmus and in Consul. */
export function isForHttps(status: number, body: Buffer): boolean {
  return status === 400 && body.includes('HTTP request to an HTTPS server')
}

export function needsHttps({ shown }: Dialled): UserError {
  const secure = shown.replace(/^http:/, 'https:')
  return new UserError(
    `${shown} speaks HTTPS, and was asked over plain HTTP.\nWrite --http-addr ${secure} (or set CONSUL_HTTP_SSL=true), and name the agent's CA with --ca-file.`,
  )
}

function dialProblem(code: string, shown: string, error: unknown): string {
  const bare = shown.replace(/^(?:https?|unix):\/\//, '')
  if (code === 'ECONNREFUSED') return `dial ${shown.startsWith('unix:') ? 'unix' : 'tcp'} ${bare}: connect: connection refused`
  return code === 'ENOENT' ? `dial unix ${bare}: connect: no such file or directory` : messageOf(error)
}

interface Problem {
  cause: string
  next: string
}

const unknownAuthority =
  /^(?:UNABLE_TO_(?:VERIFY_LEAF_SIGNATURE|GET_ISSUER_CERT(?:_LOCALLY)?)|SELF_SIGNED_CERT_IN_CHAIN|DEPTH_ZERO_SELF_SIGNED_CERT|CERT_SIGNATURE_FAILURE)$/

function tlsProblem(code: string, error: unknown, { shown, authority }: Dialled): Problem | undefined {
  if (unknownAuthority.test(code)) {
    const known = authority === undefined ? 'a CA that this machine does not trust' : `another CA than that in ${authority}`
    return {
      cause: 'tls: failed to verify certificate: x509: certificate signed by unknown authority',
      next: `The certificate of ${shown} was signed by ${known}. Name the agent's CA with --ca-file or CONSUL_CACERT.`,
    }
  }
  if (code === 'CERT_HAS_EXPIRED' || code === 'CERT_NOT_YET_VALID') {
    const ended = code === 'CERT_HAS_EXPIRED'
    return {
      cause: 'tls: failed to verify certificate: x509: certificate has expired or is not yet valid',
      next: `The certificate of ${shown}, or its CA's, ${ended ? 'has expired' : 'is not valid yet'}. Check the clock here; then renew the certificate where the agent runs: it serves new files within two seconds.`,
    }
  }
  if (code === 'ERR_TLS_CERT_ALTNAME_INVALID') {
    const { cert, host = shown } = error as { cert?: PeerCertificate; host?: string }
    const names = (cert?.subjectaltname ?? '').replaceAll(/(?:DNS|IP Address):|URI:[^,]*(?:, )?/g, '').replace(/, $/, '')
    return {
      cause: `tls: failed to verify certificate: x509: certificate is valid for ${names}, not ${host}`,
      next: `The certificate of ${shown} is not for ${host}. Dial a name that it has, or say which one to expect with --tls-server-name.`,
    }
  }
  if (/^ERR_SSL_.*ALERT_(?:CERTIFICATE_|BAD_CERTIFICATE|UNKNOWN_CA|UNSUPPORTED_CERTIFICATE|HANDSHAKE_FAILURE)/.test(code)) {
    return {
      cause: messageOf(error),
      next: `${shown} verifies its clients. Present a certificate that its CA has signed, with --client-cert and --client-key.`,
    }
  }
  if (
    /WRONG_VERSION_NUMBER|PACKET_LENGTH_TOO_LONG|HTTP_REQUEST|RECORD_TOO_SMALL/.test(code) ||
    /wrong version number|packet length too long/.test(messageOf(error))
  ) {
    return {
      cause: 'http: server gave HTTP response to HTTPS client',
      next: `${shown} does not speak HTTPS. Write --http-addr ${shown.replace(/^https:/, 'http:')}, or ask the agent's HTTPS port (ports.https).`,
    }
  }
  if (/CERT|SIGNATURE|^INVALID_(?:CA|PURPOSE)$|^PATH_LENGTH|^ERR_(?:TLS|SSL)|^EPROTO$/.test(code)) {
    return {
      cause: messageOf(error),
      next: `The connection to ${shown} could not be secured. Name the agent's CA with --ca-file and the name in its certificate with --tls-server-name, and check that the address serves HTTPS.`,
    }
  }
  return undefined
}

function nextStep(code: string, shown: string): string {
  if (absentCodes.test(code)) {
    return `Nothing answers at ${shown}. Start an agent (isthmus up, isthmus agent, or isthmus dev to try things out), or set its address with --http-addr or ISTHMUS_HTTP_ADDR.`
  }
  if (/^(?:ECONNRESET|ECONNABORTED|EPIPE)$/.test(code)) {
    return `${shown} closed the connection before the response was complete. If its agent is restarting, try again in a moment; if this happens each time, check that --http-addr is the HTTP address of an agent, and check its log.`
  }
  return `${shown} responds, but is not an agent. Check that --http-addr is the HTTP address of an agent, and check its log.`
}

/** A response of the agent with a status that the command did not expect. */
export class AnswerError extends UserError {
  readonly status: number

  /** The response body, if the agent has the endpoint. */
  readonly body: string | undefined

  /** A `FailureCode` or an `ErrorCode`. A later release may send others. */
  readonly reason: string | undefined
  readonly detail: string | undefined
  /** The words of the command with which the body ends. */
  readonly command: string[] | undefined

  constructor(
    message: AdviceText,
    status: number,
    body?: string,
    { reason, detail, command }: Partial<Pick<AnswerError, 'reason' | 'detail' | 'command'>> = {},
  ) {
    super(message)
    this.reason = reason
    this.detail = detail
    this.command = command
    this.body = body
    this.status = status
  }
}

/** Returns the HTTP status behind an error or its causes, or undefined if there was no response. */
export function statusOf(error: unknown): number | undefined {
  return responseOf(error)?.status
}

export function responseOf(error: unknown): AnswerError | undefined {
  return error instanceof AnswerError ? error : error instanceof Error ? responseOf(error.cause) : undefined
}

export function hasReason(error: unknown, reason: FailureCode): boolean {
  return responseOf(error)?.reason === reason
}

/** Adds `Error <doing x>: ` to error messages of the agent or the network. */
export async function doing<T>(what: string, work: Promise<T>): Promise<T> {
  try {
    return await work
  } catch (error) {
    const { reason, detail } = responseOf(error) ?? {}
    const message = `Error ${what}: ${messageOf(error)}${detail && !messageOf(error).includes(detail) ? `\n${detail}` : ''}`
    throw new UserError(withNextStep(message, reason), error instanceof UserError ? error.exitCode : 1, {
      cause: error,
    })
  }
}
