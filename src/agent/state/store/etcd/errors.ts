/**
 * Classifies the errors of etcd: whether the call may have had an effect, whether another member could serve it, and what the operator can
 * do.
 */
import { status, type ServiceError } from '@grpc/grpc-js'
import { MeshError, messageOf } from '../../../../lib/errors.ts'
import { grpcReason } from '../../../lib/grpc-reason.ts'

/** A definite rejection by etcd: the call had no effect, and another member would reject it, too. */
export class Refusal extends Error {
  readonly code: status

  constructor(code: status, message: string) {
    super(message)
    this.code = code
  }

  get isLeaseGone(): boolean {
    return this.code === status.NOT_FOUND
  }

  get isCompacted(): boolean {
    return this.code === status.OUT_OF_RANGE
  }

  get isFull(): boolean {
    return this.code === status.RESOURCE_EXHAUSTED
  }

  get isDenied(): boolean {
    return this.code === status.PERMISSION_DENIED
  }

  /**
   * True if a new login is needed. That includes authentication that was just enabled, and a user or role that changed after a JWT was
   * issued.
   */
  get isTokenInvalid(): boolean {
    return this.code === status.UNAUTHENTICATED || /user name is empty|revision of auth store is old/.test(this.message)
  }
}

const refusals: ReadonlySet<number> = new Set([
  status.INVALID_ARGUMENT,
  status.NOT_FOUND,
  status.PERMISSION_DENIED,
  status.RESOURCE_EXHAUSTED,
  status.FAILED_PRECONDITION,
  status.OUT_OF_RANGE,
  status.UNAUTHENTICATED,
  status.UNIMPLEMENTED,
  status.DATA_LOSS,
])

/** Errors of a single member, before the call had any effect: the member is overloaded, or is a learner. */
const ofOneMember = /^etcdserver: (?:too many requests|rpc not supported for learner)/

/**
 * Converts a definite rejection to a `Refusal`. Any other error is returned as it is: the call may have had an effect, and another member
 * may respond.
 */
export function understood(error: ServiceError): Error {
  return refusals.has(error.code) && !ofOneMember.test(error.details) ? new Refusal(error.code, textOf(error)) : error
}

/** No member of etcd could be reached, so the call was not sent. */
export class Unreachable extends Error {
  /** Why each endpoint failed, by its URL. */
  readonly reasons: ReadonlyMap<string, string>

  constructor(reasons: ReadonlyMap<string, string>) {
    super([...reasons].map(([endpoint, reason]) => `${endpoint}: ${reason}`).join('; '))
    this.reasons = reasons
  }

  /** True if every endpoint failed because of the configuration, so that a retry cannot help. */
  get isHopeless(): boolean {
    return [...this.reasons.values()].every(reason => steps.find(step => step.of.test(reason))?.isHopeless === true)
  }
}

/** True if a retry cannot help, because the operator has to fix something. */
export function isFinal(error: unknown): boolean {
  // Two refusals are worth a retry: after a compaction the next read uses a newer revision, and space in a full etcd can be freed while
  // this server keeps running.
  return (error instanceof Refusal && !error.isCompacted && !error.isFull) || (error instanceof Unreachable && error.isHopeless)
}

/** False if the call cannot have had an effect. */
export function mayBeDone(error: unknown): boolean {
  const text = textOf(error)
  return !(error instanceof Unreachable) && !/^(?:No connection established|Name resolution failed)/.test(text) && !ofOneMember.test(text)
}

/** Extracts the reason from an error, without the text that gRPC and OpenSSL add. */
export function reasonOf(error: unknown): string {
  const text = grpcReason(
    textOf(error)
      .replace(/^etcdserver: /, '')
      .replace(/^Deadline exceeded.*$/s, 'no answer in time'),
  )
  return /SSL routines:[^:]*:([^:]+):/.exec(text)?.[1] ?? text
}

function textOf(error: unknown): string {
  const { details } = error as Partial<ServiceError>
  return details ?? messageOf(error)
}

/** Converts an error of etcd to the `MeshError` that callers of the store get, with advice for the operator. */
export function failure(error: unknown, prefix: string): MeshError {
  if (error instanceof MeshError) return error
  const reason = reasonOf(error)
  if (reason.includes('request is too large')) {
    return new MeshError('too-large', 'the transaction is too large for etcd; split it', { cause: error })
  }
  const step = steps.find(each => each.of.test(reason))?.next ?? 'check that the members of etcd run and reach each other'
  return new MeshError('unavailable', `the store in etcd (prefix ${prefix}): ${reason}; ${step}`, { cause: error })
}

/** Advice for the operator, by a pattern of the error's reason. */
const steps: readonly { of: RegExp; next: string; isHopeless?: boolean }[] = [
  {
    of: /space exceeded/,
    next: 'etcd is full: compact and defragment it, or raise its quota (--quota-backend-bytes), then run "etcdctl alarm disarm"',
  },
  {
    of: /corrupt cluster/,
    next: 'the members of etcd have different data: replace the one that "etcdctl alarm list" names, then run "etcdctl alarm disarm"',
  },
  { of: /authentication failed/, next: 'check the user name and the password (store.etcd.username, password)' },
  { of: /user name is empty/, next: 'etcd requires a user: set a user name and a password (store.etcd.username, password)' },
  { of: /permission denied/, next: 'give the user a role with read and write permission for the prefix' },
  {
    of: /alert certificate expired/,
    next: 'the certificate of this server has expired: replace it (store.etcd.cert_file, key_file)',
  },
  { of: /certificate has expired/, next: 'the certificate of etcd has expired: replace it at each member (--cert-file)' },
  {
    of: /alert|handshake failure/i,
    next: 'etcd requires a client certificate: set one that its authority signed, with its key (store.etcd.cert_file, key_file)',
    isHopeless: true,
  },
  { of: /altnames/, next: 'use an endpoint name that matches its certificate', isHopeless: true },
  { of: /certificate|self.signed/i, next: "set the authority that signed etcd's certificates (store.etcd.ca_file)", isHopeless: true },
  { of: /Failed to connect|wrong version number|packet length/, next: 'check whether the endpoint must begin with https:// or http://' },
  { of: /ECONNREFUSED/, next: 'check that etcd runs, and listens at this address' },
]
