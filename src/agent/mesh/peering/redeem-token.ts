/**
 * Redeems a peering token: checks it as Consul does, then exchanges its one-time secret for the secret of the stream. Errors use Consul's
 * texts. A refused secret is not tried again.
 */
import { isLoopbackHost, splitHostPort } from '../../../lib/net/address.ts'
import { sentence } from '../../../lib/text/sentence.ts'
import { pause } from '../../../lib/time/abort.ts'
import type { Clock } from '../../../lib/clock.ts'
import { MeshError } from '../../../lib/errors.ts'
import { partitionOf } from '../../../mesh/names/partition-name.ts'
import { decodeToken, type PeeringToken } from '../../../mesh/peering/peering-token.ts'
import type { TokenRefusal } from '../../../mesh/peering/token-refusal.ts'
import { grpcCodes } from '../../../wire/peering/peer-stream.ts'
import { readRootCertificate } from './root-certificates.ts'
import type { Status } from './session-state.ts'
import type { PeerTransport, Target } from './transport.ts'

/** Retries start only within this time, as in Consul. */
const windowMs = 3000
/** Connecting takes three or four round trips, of up to 800 ms, and perhaps a retransmission. */
const connectMs = 5000

export function readToken(text: string, own: { ownServerName: string; partition: string; allowPlaintext: boolean }): PeeringToken {
  const decoded = decodeToken(text)
  if (!decoded.ok) throw new MeshError('invalid', decoded.message, { reason: 'malformed-token' })
  const { token } = decoded
  if (token.serverName === own.ownServerName) {
    const nextStep = partitionOf(token.remote.partition) === own.partition ? '' : exportInstead(own.partition)
    throw invalid(
      `cannot create a peering within the same cluster "${token.serverName}". Refer to the \`exported-services\` documentation if you want to export between partitions without peering${nextStep}`,
    )
  }
  if (token.ca.length === 0 && !own.allowPlaintext) {
    throw invalid('peering token has no CA, so its secrets would travel in plaintext; set peering.allow_plaintext to accept it')
  }
  for (const pem of token.ca) {
    const read = readRootCertificate(pem)
    if (!read.ok) throw invalid(`peering token invalid CA: ${read.message}`)
  }
  return token
}

function exportInstead(consumer: string): string {
  return `. To let ${consumer} call a service, run in the partition that has it: isthmus services export --name SERVICE --consumer-partitions ${consumer}`
}

/** The addresses that a token tells its dialer to use. */
export function dialledAddresses({ manualServerAddresses: manual, serverAddresses }: PeeringToken): string[] {
  return manual.length > 0 ? manual : serverAddresses
}

/** Returns the stream secret. If peering goes through the local mesh gateways, they are tried first, then the addresses of the token. */
export async function redeemToken(token: PeeringToken, gateways: readonly string[], options: RedeemOptions): Promise<string> {
  const addresses = dialledAddresses(token)
  const targets = (list: readonly string[]): Target[] =>
    list.map(address => ({ address, serverName: token.serverName, caPems: token.ca, isLocal: gateways.includes(address) }))
  let result: Exchange | undefined
  if (gateways.length > 0) result = await exchangeWithRetries(targets(gateways), token, options)
  if (!result || (!result.ok && result.code !== grpcCodes.permissionDenied)) {
    result = await exchangeWithRetries(targets([...gateways, ...addresses]), token, options)
  }
  if (!result.ok) {
    const isUnreached = result.code === grpcCodes.unavailable || result.code === grpcCodes.deadlineExceeded
    const fault = isUnreached ? await options.transport.probe?.(targets(addresses)[0]!).catch(() => undefined) : undefined
    throw exchangeError(result, fault && { reason: fault.step, detail: `${addresses[0]}: ${fault.text}. ${sentence(fault.advice)}` })
  }
  if (result.streamSecret === '') throw invalid('failed to persist peering: invalid secret write request: missing secret ID')
  return result.streamSecret
}

export interface RedeemOptions {
  transport: PeerTransport
  clock: Clock
  random: () => number
}

/** The error of one attempt at one address. */
type Failure = Status & { hasProxyFailed: boolean | undefined }

type Exchange =
  | { ok: true; streamSecret: string }
  | { ok: false; code: number; refusal: TokenRefusal | undefined; attempts: { address: string; error: Failure }[] }

/** At least this many addresses are tried even after `windowMs`, because one silent server uses up the whole window. */
const leastAddresses = 5

/** Tries the addresses in turn, every 150 to 190 ms for 3 s. A refused secret ends the attempts. */
async function exchangeWithRetries(
  targets: readonly Target[],
  token: PeeringToken,
  { transport, clock, random }: RedeemOptions,
): Promise<Exchange> {
  const attempts: { address: string; error: Failure }[] = []
  const request = { PeerID: token.peerId, EstablishmentSecret: token.establishmentSecret }
  const end = clock.monotonicMs() + windowMs
  for (let i = 0; ; i += 1) {
    const target = targets[i % targets.length]!
    const answer = await transport.exchange(target, request, connectMs)
    if (answer.ok) return answer
    const { code } = answer.status
    attempts.push({ address: target.address, error: { ...answer.status, hasProxyFailed: answer.hasProxyFailed } })
    const waitMs = 150 * (1 + 0.25 * random())
    const over = clock.monotonicMs() + waitMs >= end && attempts.length >= Math.min(targets.length, leastAddresses)
    if (code === grpcCodes.permissionDenied || over) return { ok: false, code, refusal: answer.refusal, attempts }
    await pause(clock, waitMs)
  }
}

function exchangeError(
  { code, refusal, attempts }: Extract<Exchange, { ok: false }>,
  cause?: Pick<MeshError, 'reason' | 'detail'>,
): MeshError {
  if (code === grpcCodes.permissionDenied) {
    return new MeshError('permission-denied', `a new peering token must be generated: ${attempts.at(-1)?.error.message}`, {
      reason: 'peering-token-refused',
      detail: refusal,
    })
  }
  // The last attempt at each address. Consul lists all of them.
  const last = new Map(attempts.map(({ address, error }) => [address, error]))
  const lines = [...last].map(
    ([address, error]) =>
      `\t* failed to exchange peering secret through address "${address}": rpc error: code = ${codeName(error.code)} desc = ${error.message}; ${nextStep(error, address)}\n`,
  )
  const text = `${lines.length} error${lines.length === 1 ? '' : 's'} occurred:\n${lines.join('')}\n`
  const { address, error } = attempts.at(-1)!
  const detail = `Cannot connect to the other cluster at ${address}. ${sentence(nextStep(error, address))}`
  return new MeshError(code === grpcCodes.unavailable ? 'unavailable' : 'invalid', text, cause ?? { detail })
}

function nextStep({ code, message, hasProxyFailed }: Failure, address: string): string {
  if (code === grpcCodes.failedPrecondition) return 'the peer may be electing a leader: try again'
  if (code !== grpcCodes.unavailable && code !== grpcCodes.deadlineExceeded) return "look at the log of the peer's server"
  if (hasProxyFailed) return 'if the peer needs no proxy, check that it runs and add its address to NO_PROXY'
  // gRPC reports a failed handshake only in the words of OpenSSL and Node.
  if (/certificate|altname|self.signed|SSL|TLS/i.test(message)) {
    return 'a server other than that of the token answers there: generate a new token at the peer, with -server-external-addresses if it has another address'
  }
  if (isLoopbackHost(splitHostPort(address)?.host ?? address)) {
    return 'check that the peer runs. Only programs on its own host reach this address: for another host, set advertise_addr there and generate a new token'
  }
  return 'check that the peer runs and that this server can reach the address, or generate a new token at the peer with other -server-external-addresses. If nothing can dial into the peer, make the token here and have the peer establish'
}

/** Formats a gRPC code as Go prints it: failedPrecondition becomes FailedPrecondition. */
function codeName(code: number): string {
  const entry = Object.entries(grpcCodes).find(([, value]) => value === code)
  return entry ? entry[0][0]!.toUpperCase() + entry[0].slice(1) : `Code(${code})`
}

function invalid(message: string): MeshError {
  return new MeshError('invalid', message)
}
