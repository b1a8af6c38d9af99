/**
 * Accepts peering streams: checks the secret or the Open message, and answers with Consul's status codes and texts. A refused stream does
 * not affect the peering's running stream. Refusing must be cheap, because dialers of deleted peerings retry for ever.
 */
import { Metadata, status, type ServerDuplexStream, type ServerUnaryCall, type sendUnaryData } from '@grpc/grpc-js'
import type { Clock } from '../../../lib/clock.ts'
import type { Logger } from '../../../lib/log.ts'
import { messageOf } from '../../../lib/errors.ts'
import { hasEnded, type Peering, type StoredPeering } from '../../../mesh/peering/peering.ts'
import {
  type ExchangeSecretRequest,
  type ExchangeSecretResponse,
  type ReplicationMessage,
  type ReplicationMessage_Open,
} from '../../../wire/gen/peerstream.ts'
import { PeeringServerAddresses } from '../../../wire/gen/peering.ts'
import { generationsOf, isMarked, termOf, extensionsOf, peerVersionOf } from '../../../wire/peering/freshness.ts'
import { formatNonce, grpcCodes, resourceIds, terminated, typeUrls, upsert, refusalTrailer } from '../../../wire/peering/peer-stream.ts'
import type { SessionMonitor } from '../../lib/session-monitor.ts'
import { actingAs, refineActor } from '../../lib/actor.ts'
import { addressOfCall, monitorOfCall } from './grpc-sessions.ts'
import type { Link, StreamHandler } from './driver.ts'
import type { OpenedStream } from './peering-runtime.ts'
import type { PeeringRecords } from './records.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import { isMisnamed } from './name-owners.ts'
import { authorize, exchange, newSecret, refusalOf } from './secrets.ts'
import type { Status } from './session-state.ts'
import { plainText } from '../../../lib/text/advice.ts'
import { replacedAdvice } from '../../../wire/cluster/replaced-server.ts'

export type StreamCall = ServerDuplexStream<ReplicationMessage, ReplicationMessage>

export interface PeerStreamHandlers {
  exchangeSecret(call: ServerUnaryCall<ExchangeSecretRequest, ExchangeSecretResponse>, answer: sendUnaryData<ExchangeSecretResponse>): void
  streamResources(call: StreamCall): void
}

export interface AcceptorOptions {
  tables: Tables
  records: PeeringRecords
  clock: Clock
  logger: Logger
  /** Whether this server is the leader. Only the leader runs peering streams. */
  leads: () => boolean
  /** Resolves when the leader election has a result. */
  leaderSettled: () => Promise<void>
  /** Returns the addresses of this cluster's servers, as peers dial them. */
  addresses: () => string[]
  /** False until the certificate authority has a root. */
  ready: () => boolean
  /** Whether this peering has a live stream that a dialer with this leadership term must not replace. Repeated calls detect a copy. */
  isBusy: (peeringId: string, term: number) => boolean
  /** Returns the acceptor of another partition, if that partition has a peering with this id. */
  elsewhere?: (peeringId: string) => Acceptor | undefined
  /** Ends the stream of a peering that is held, if it has one. */
  leave: (peeringId: string) => void
  /** Called with the later generation of this cluster that a dialer has seen. */
  onReplaced: (seen: number) => void
  /** Takes over a stream whose Open was accepted. */
  begin: (peering: Peering, link: Link, opened: OpenedStream) => StreamHandler
}

/** Status of a refused unary call. */
interface ServiceRefusal {
  code: status
  details: string
  metadata?: Metadata
}

/** With `terminated`, the dialer first gets a Terminated message, because its peering was deleted. */
type Refusal = Status & { terminated?: boolean }
type Judgement = { peering: StoredPeering; anew: boolean; open: ReplicationMessage_Open } | Refusal

/** The Open message must arrive within this time. Consul would hold the call open for ever. */
const openTimeoutMs = 30_000
/** Timeout for the Open message of a dialer that was held during an election. It is short, because the dialer has already sent it. */
const waitedOpenTimeoutMs = 1000
/**
 * How many times the server addresses are sent to a Consul dialer that is redirected. The repetition resets the dialer's reconnect delay,
 * which grows with each closed stream of a peering, to 64 s from the sixth on. Consul resets the delay when it sees the peering change
 * while it has no stream. It counts every write of the addresses as a change, even if they are the same, and one of several writes lands
 * after the stream has closed.
 */
const timesToldConsul = 6

export class Acceptor implements PeerStreamHandlers {
  readonly #options: AcceptorOptions
  /** For each peering, the revision of its secrets at the last refusal, so that a dialer that retries is logged only once. */
  readonly #refusedAt = new Map<string, number>()
  /** The peers for which a replaced server was logged. */
  readonly #replacedLogged = new Set<string>()

  constructor(options: AcceptorOptions) {
    this.#options = options
  }

  readonly exchangeSecret = (
    call: ServerUnaryCall<ExchangeSecretRequest, ExchangeSecretResponse>,
    answer: sendUnaryData<ExchangeSecretResponse>,
  ): void => {
    const actor = { operation: 'peering establish', from: addressOfCall(call), request: 'peering establish' }
    actingAs(actor, () => this.#of(call.request.PeerID).#exchange(call.request)).then(
      result => ('StreamSecret' in result ? answer(null, result) : answer(result)),
      (error: unknown) => answer({ code: status.INTERNAL, details: messageOf(error) }),
    )
  }

  readonly streamResources = (call: StreamCall): void => {
    const { leads, leaderSettled } = this.#options
    const stream = new AcceptedStream(call)
    if (leads()) this.#take(stream, false)
    else void leaderSettled().then(() => this.#take(stream, true))
  }

  #of(peeringId: string): Acceptor {
    const { tables, elsewhere } = this.#options
    return (isUuid(peeringId) && !tables.peeringById(peeringId) && elsewhere?.(peeringId)) || this
  }

  /** Waits for the stream's Open message. `hasWaited` is true if the stream arrived while this server was not the leader. */
  #take(stream: AcceptedStream, hasWaited: boolean): void {
    const { clock, logger, leads } = this.#options
    const timer = clock.after(hasWaited ? waitedOpenTimeoutMs : openTimeoutMs, () =>
      stream.close(leads() ? invalid('first message when initiating a peering must be: Open') : ofFollower),
    )
    stream.first(message => {
      timer.cancel()
      if (!message) return
      const own = message.Payload?.$case === 'open' ? this.#of(message.Payload.value.PeerID) : this
      const opened = hasWaited && !this.#takesWaiting(message) ? own.#turnAway(message, stream) : own.#open(message, stream)
      opened.catch((error: unknown) => {
        logger.error({ error: messageOf(error) }, 'opening a peering stream failed')
        stream.close({ code: grpcCodes.internal, message: 'failed to open the peering stream' })
      })
    })
  }

  /**
   * Whether to accept a stream that waited for the end of a leader election. Only an isthmus dialer's stream is accepted: even the new
   * leader redirects a Consul dialer once, to reset its reconnect delay.
   */
  #takesWaiting({ Payload: payload }: ReplicationMessage): boolean {
    return this.#options.leads() && payload?.$case === 'open' && isMarked(payload.value)
  }

  /**
   * Refuses a stream so that the dialer tries the leader. An authenticated peer first gets the current server addresses: it may not know
   * the leader's, and it cannot learn them from a stream if every stream is refused.
   */
  async #turnAway({ Payload: payload }: ReplicationMessage, stream: AcceptedStream): Promise<void> {
    const { records, addresses, logger } = this.#options
    try {
      if (payload?.$case !== 'open' || !isUuid(payload.value.PeerID)) return
      const { secrets } = await records.secrets(payload.value.PeerID)
      if (secrets?.role !== 'acceptor' || !authorize(secrets, payload.value.StreamSecretID)) return
      // The addresses of a replaced cluster would displace those of its successor.
      if (generationsOf(payload.value).seen > this.#options.tables.generation) return
      const value = PeeringServerAddresses.encode({ Addresses: addresses() }).finish()
      const times = isMarked(payload.value) ? 1 : timesToldConsul
      for (let nonce = 1; nonce <= times; nonce += 1) {
        stream.send(upsert(typeUrls.addresses, resourceIds.addresses, formatNonce(nonce), value), () => undefined)
      }
    } catch (error) {
      logger.debug({ error: messageOf(error) }, 'failed to send the server addresses to a peer')
    } finally {
      stream.close(ofFollower)
    }
  }

  async #exchange({
    PeerID: peerId,
    EstablishmentSecret: secret,
  }: ExchangeSecretRequest): Promise<ExchangeSecretResponse | ServiceRefusal> {
    const refused = { code: status.PERMISSION_DENIED, details: 'invalid peering establishment secret' }
    if (!isUuid(peerId)) return { code: status.INTERNAL, details: `failed to read peering secret: ${uuidError}` }
    const peering = this.#options.tables.peeringById(peerId)
    // Without stored secrets, or when this cluster is the dialer, answer "wrong secret", so that a caller cannot probe which peerings
    // exist.
    if (!peering || hasEnded(peering)) return refused
    const { secrets, modRevision } = await this.#options.records.secrets(peerId)
    const streamSecret = newSecret()
    if (secrets?.role !== 'acceptor') return refused
    const cause = refusalOf(secrets, secret, this.#options.clock.nowMs())
    if (cause) return { ...refused, metadata: Metadata.fromHttp2Headers({ [refusalTrailer]: cause }) }
    const next = exchange(secrets, secret, streamSecret)
    refineActor({ name: `peer ${peering.name}` })
    // Of two callers that redeem the same secret at once, only one succeeds.
    if (!next || !(await this.#options.records.swapSecrets(peerId, next, modRevision))) return refused
    return { StreamSecret: streamSecret }
  }

  async #open(message: ReplicationMessage, stream: AcceptedStream): Promise<void> {
    const { leads, ready, begin, isBusy, logger, tables } = this.#options
    if (!ready()) {
      stream.close({ code: grpcCodes.unavailable, message: 'Connect CA is not yet initialized' })
      return
    }
    const payload = message.Payload
    const judgement: Judgement =
      payload?.$case === 'open' ? await this.#judge(payload.value) : invalid('first message when initiating a peering must be: Open')
    if ('code' in judgement) {
      logger.debug({ code: judgement.code, error: judgement.message }, 'refused a peering stream')
      if (judgement.terminated) stream.send(terminated, () => undefined)
      stream.close(judgement)
      return
    }
    const { peering, anew, open } = judgement
    if (peering.hold) {
      this.#options.leave(peering.id)
      stream.close(held)
      return
    }
    const term = termOf(open)
    // Refuse a second stream, unless its dialer has just redeemed the newest peering token. That dialer replaces the previous peer, whose
    // stream is closed. So does a server that was restored from the previous one's backup.
    const { own: generation = 0 } = generationsOf(open)
    if (generation > (peering.peerGeneration ?? 0)) await this.#options.records.noteGeneration(peering, generation)
    else if (!anew && isBusy(peering.id, term)) {
      const text = `failed to register stream: there is an active stream for the given PeerID "${peering.id}"`
      stream.close({ code: grpcCodes.unknown, message: text, refusal: 'duplicate' })
      return
    }
    // The stream must also open while the store cannot write.
    this.#options.records.noteVersion(peering, peerVersionOf(open)).catch(() => {})
    // The peering may have been deleted, or the stream may have ended, while the secret was being read.
    const { state } = tables.peeringById(peering.id) ?? { state: 'DELETING' }
    if (state === 'DELETING' || state === 'TERMINATED') stream.close(deleted(peering.id))
    if (!leads()) stream.close(ofFollower)
    if (stream.finished) return
    const handler = begin(peering, stream, { anew, term })
    handler.open(isMarked(open), extensionsOf({ Payload: { $case: 'open', value: open } }))
    stream.serve(handler)
  }

  /** Authorizes an Open message, with the checks in the same order as in Consul. */
  async #judge(open: ReplicationMessage_Open): Promise<Judgement> {
    const { PeerID: id, StreamSecretID: secret } = open
    if (id === '') return invalid('initial subscription request must specify a PeerID')
    if (!isUuid(id)) return { code: grpcCodes.internal, message: `failed to find PeerID: ${id.slice(0, 256)}` }
    const peering = this.#options.tables.peeringById(id)
    if (!peering) return { ...invalid(`initial subscription for unknown PeerID: ${id}`), refusal: 'deleted' }
    if (peering.peerId !== undefined && peering.peerId !== '') {
      return invalid('expected PeerID to be empty; the wrong end of peering is being dialed')
    }
    if (hasEnded(peering)) {
      return { ...deleted(id), terminated: peering.state === 'DELETING' }
    }
    const { secrets, modRevision } = await this.#options.records.secrets(id)
    if (secrets?.role !== 'acceptor') {
      return { code: grpcCodes.internal, message: 'unable to authorize connection, peering must be re-established', refusal: 'secret' }
    }
    const authorized = authorize(secrets, secret)
    if (!authorized) {
      if (this.#refusedAt.get(peering.name) !== modRevision) {
        const text =
          'refused a peer with an unknown secret, as after a restore of an older backup; if the peering stays down, give it a new token'
        this.#options.logger.warn({ peer: peering.name }, text)
      }
      this.#refusedAt.set(peering.name, modRevision)
      return { code: grpcCodes.permissionDenied, message: 'invalid peering stream secret', refusal: 'secret' }
    }
    if (!authorized.promoted) return this.#replaced(peering, open) ?? { peering, anew: false, open }
    // Only the first Open after a token was redeemed stores the peer's location; later ones do not change it.
    const remote = remoteOf(open)
    const next: StoredPeering = {
      ...peering,
      remote,
      peerGeneration: undefined,
      peerVersion: peerVersionOf(open),
      hold: isMisnamed(peering, remote, this.#options.tables) ? 'misnamed' : undefined,
      isUnverified: (!secrets.pendingInherits && (await this.#options.records.owners.isOwned(peering.name))) || undefined,
    }
    const stored = await this.#options.records.swapSecrets(id, authorized.secrets, modRevision, { from: peering, to: next })
    return stored
      ? { peering: next, anew: true, open }
      : { code: grpcCodes.unavailable, message: 'the secrets of this peering are being changed; try again' }
  }

  /** Refuses the stream if the server at either end was replaced, because its exports and terms may have been revoked since. */
  #replaced({ name, peerGeneration = 0 }: StoredPeering, open: ReplicationMessage_Open): Refusal | undefined {
    const { tables, logger } = this.#options
    const { own = Infinity, seen } = generationsOf(open)
    const side = seen > tables.generation ? 'accepting' : own < peerGeneration ? 'dialling' : undefined
    if (side === undefined) return undefined
    // A replaced server that keeps dialling beside its successor counts as a copy. The successor may come from a stolen backup.
    if (side === 'dialling') this.#options.isBusy(open.PeerID, 0)
    else this.#options.onReplaced(seen)
    const message = `the ${side} server was replaced by another one, which was restored from its backup. ${plainText(replacedAdvice(side === 'accepting' ? seen : peerGeneration))}`
    if (!this.#replacedLogged.has(name)) logger.warn({ peer: name }, `refused a peering stream: ${message}`)
    this.#replacedLogged.add(name)
    return { code: grpcCodes.permissionDenied, message, refusal: 'replaced' }
  }
}

/** The refusal of a server that is not the leader. A dialer that gets this code tries the next address within milliseconds. */
const ofFollower: Status = { code: grpcCodes.failedPrecondition, message: 'cannot establish a peering stream on a follower node' }

/** With this code, a Consul dialer retries within 8 s, so it connects soon after the confirmation. */
const held: Status = {
  code: grpcCodes.failedPrecondition,
  message: 'the peering is held until the operator of the accepting cluster confirms it',
  refusal: 'held',
}

function invalid(message: string): Status {
  return { code: grpcCodes.invalidArgument, message }
}

function deleted(id: string): Status {
  return { code: grpcCodes.aborted, message: `peering is marked as deleted: ${id}`, refusal: 'deleted' }
}

const uuidError = 'index error: UUID must be 36 characters'

function isUuid(text: string): boolean {
  return /^[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}$/i.test(text)
}

function remoteOf({ Remote: remote }: ReplicationMessage_Open): Peering['remote'] {
  const locality = remote?.Locality
  return {
    partition: remote?.Partition ?? '',
    datacenter: remote?.Datacenter ?? '',
    ...(locality && { locality: { region: locality.Region, zone: locality.Zone } }),
  }
}

/** The server side of a gRPC call as a Link. It closes once, whichever side ends it. */
class AcceptedStream implements Link {
  readonly #call: StreamCall
  #handler: StreamHandler | undefined
  /** Messages that arrived while the Open was being checked. */
  readonly #early: ReplicationMessage[] = []
  #onFirst: ((message: ReplicationMessage | undefined) => void) | undefined
  #remoteEnd: { error: Status | undefined } | undefined
  finished = false
  readonly monitor: SessionMonitor | undefined

  constructor(call: StreamCall) {
    this.#call = call
    this.monitor = monitorOfCall(call)
  }

  /** Calls back with the first message, or with undefined when none arrived in time. */
  first(onFirst: (message: ReplicationMessage | undefined) => void): void {
    this.#onFirst = onFirst
    const call = this.#call
    call.on('data', (message: ReplicationMessage) => this.#take(message))
    call.on('end', () => this.#ended(undefined))
    call.on('cancelled', () => this.#ended({ code: grpcCodes.cancelled, message: 'context canceled' }))
    call.on('error', (error: Partial<Status & { details: string }>) =>
      this.#ended({ code: error.code ?? grpcCodes.unknown, message: error.details ?? 'stream error' }),
    )
  }

  serve(handler: StreamHandler): void {
    this.#handler = handler
    if (this.monitor) this.monitor.mayGrowWindow = true
    for (const message of this.#early.splice(0)) handler.receive(message)
    this.#call.resume()
    if (this.#remoteEnd) handler.ended(this.#remoteEnd.error)
  }

  send(message: ReplicationMessage, taken: () => void): void {
    if (!this.finished) this.#call.write(message, () => taken())
  }

  /** Nothing to do: a gRPC server ends its side by sending the status. */
  halfClose(): void {}

  close({ code, message, refusal }: Status): void {
    if (this.finished) return
    this.finished = true
    const metadata = new Metadata()
    if (refusal) metadata.set(refusalTrailer, refusal)
    if (code === grpcCodes.ok) this.#call.end()
    else this.#call.emit('error', { code, details: message, metadata })
  }

  pause(): void {
    this.#call.pause()
  }

  resume(): void {
    this.#call.resume()
  }

  #take(message: ReplicationMessage): void {
    if (this.#handler) this.#handler.receive(message)
    else if (this.#onFirst) {
      const onFirst = this.#onFirst
      this.#onFirst = undefined
      // Stop reading until the Open has been checked.
      this.#call.pause()
      onFirst(message)
    } else this.#early.push(message)
  }

  #ended(error: Status | undefined): void {
    if (this.finished || this.#remoteEnd) return
    this.#remoteEnd = { error }
    if (this.#handler) this.#handler.ended(error)
    else if (this.#onFirst) {
      this.#onFirst(undefined)
      this.close(invalid('first message when initiating a peering must be: Open'))
    }
  }
}
