/**
 * One peering stream as a state machine, for dialers and acceptors: `step(state, event, now)` returns the next state and the effects to
 * carry out. It has no socket, timer or store; the driver carries out the effects and reports back. `step` may change the given state in
 * place: use only the returned one afterwards.
 */
import type { ReplicationMessage, ReplicationMessage_Request, ReplicationMessage_Response } from '../../../wire/gen/peerstream.ts'
import {
  digestHeartbeat,
  markedHeartbeat,
  markOpen,
  digestRequestHeartbeat,
  readHeartbeat,
  resendHeartbeat,
  withGenerations,
} from '../../../wire/peering/freshness.ts'
import { grpcCodes, heartbeat, resourceIds, subscription, terminated, typeUrls } from '../../../wire/peering/peer-stream.ts'
import { audited, begin, compare, idle, nextDigestRequest, overFull, settled, taken } from './digest-check.ts'
import { clip, enqueue, excess, finish, importQueueSize, isFull, judge, rejection, startNext } from './import-queue.ts'
import { digestOf, checksumOf } from './resource-digest.ts'
import { flush, handOver, hasRoom, oversizedOf, sendAgain, subscribe, setExported, type ExportedResources } from './outbox.ts'
import { beginRead, mayResend, recordRequest, scheduleRead } from './digest-reply.ts'
import {
  compareClocks,
  followClock,
  heartbeatMs,
  silenceMs,
  stalledMs,
  type Effect,
  type Event,
  type Now,
  type SessionState,
  type Status,
  type StoreError,
} from './session-state.ts'

/** How long the peer gets to close the stream after a Terminated message. */
const graceMs = 1000
/** The message of a peer's NACK is truncated to this length. */
const maxReasonLength = 1000

export function step(state: SessionState, event: Event, now: Now): [SessionState, Effect[]] {
  if (state.phase === 'closed') return [state, []]
  followClock(state.status, now)
  const effects: Effect[] = []
  if (now.monoMs - state.lastStepMs > silenceMs) wake(state, now)
  state.lastStepMs = now.monoMs
  switch (event.type) {
    case 'opened':
      open(state, event.marked === true, effects, now)
      break
    case 'message':
      state.status.alive = true
      receive(state, event.message, effects, now)
      break
    case 'exports-changed':
      setExported(state.outbox, event.exported)
      sendDue(state, effects, now)
      break
    case 'exports-read':
      prove(state, event.exported, effects, now)
      break
    case 'audited':
      if (!isBusy(state)) audited(state.status.digestCheck, event.altered, event.held)
      break
    case 'drained':
      state.outbox.unsentBytes = 0
      state.untakenSinceMs = Infinity
      sendDue(state, effects, now)
      break
    case 'stored':
      stored(state, event.ticket, event.error, effects, now)
      break
    case 'tick':
      state.silentSinceMs = Math.max(state.silentSinceMs, now.monoMs - (event.sinceDataMs ?? Infinity))
      tick(state, effects, now)
      break
    case 'terminate':
      terminate(state, effects, now)
      break
    case 'leave':
      leave(state, effects, now)
      break
    case 'ended':
      ended(state, event.error, effects, now)
      break
  }
  state.status.storing = state.phase === 'open' && isBusy(state)
  const holding = isFull(state.importQueue)
  // Restart the silence timeout when reading resumes, because the peer's heartbeats were not read during the pause.
  if (state.holding && !holding) state.silentSinceMs = now.monoMs
  state.holding = holding
  if (state.untakenSinceMs === Infinity && effects.some(effect => effect.type === 'send')) state.untakenSinceMs = now.monoMs
  return [state, effects]
}

/**
 * Called when no step ran for longer than `silenceMs`: the host slept, or its clock was set. Keep the stream, which may still work: with a
 * clock wrong by days, certificates look expired and no new stream could be opened.
 */
function wake(state: SessionState, now: Now): void {
  state.silentSinceMs = now.monoMs
  if (state.untakenSinceMs !== Infinity) state.untakenSinceMs = now.monoMs
}

function open(state: SessionState, marked: boolean, effects: Effect[], now: Now): void {
  if (state.phase !== 'new') return
  const { role, peerId, streamSecret, remote, term, generations, build } = state.identity
  const greet = (message: ReplicationMessage) =>
    effects.push({ type: 'send', message: generations ? withGenerations(message, generations, build) : message })
  state.phase = 'open'
  state.status.connected = true
  state.nextHeartbeatMs = now.monoMs + heartbeatMs
  state.silentSinceMs = now.monoMs
  Object.assign(state.status.digestCheck, { openedMs: now.monoMs, lastHeartbeatMs: now.monoMs })
  const { locality } = remote
  if (role === 'dialer') {
    const Remote = {
      Partition: remote.partition,
      Datacenter: remote.datacenter,
      Locality: locality?.region ? { Region: locality.region, Zone: locality.zone ?? '' } : undefined,
    }
    const value = markOpen({ PeerID: peerId, StreamSecretID: streamSecret, Remote }, term)
    greet({ Payload: { $case: 'open', value } })
  } else if (marked) greet(markedHeartbeat)
  if (state.identity.isUnverified) state.unverified = { marked, deferred: new Map() }
  else askForServices(state, marked, effects, now)
  askFor([typeUrls.bundle, ...(role === 'dialer' ? [typeUrls.addresses] : [])], state, effects)
}

function askFor(urls: readonly string[], { identity: { role, peerId } }: SessionState, effects: Effect[]): void {
  for (const url of urls) effects.push({ type: 'send', message: subscription(url, role === 'dialer' ? peerId : '') })
}

function askForServices(state: SessionState, marked: boolean, effects: Effect[], now: Now): void {
  if (marked && state.identity.role === 'acceptor') begin(state.status.digestCheck, now)
  // Keep this order, and subscribe to both services and list: Consul closes the stream when a list is acknowledged without a subscription.
  askFor([typeUrls.service, typeUrls.list], state, effects)
}

/**
 * Keeps the messages of an unverified peer from being handled, except those about trust bundles and addresses. Its subscriptions and its
 * digest request are answered later. Its services are dropped, because they were not asked for.
 */
function defer({ unverified }: SessionState, message: ReplicationMessage): boolean {
  const payload = message.Payload
  if (!unverified) return false
  if (payload?.$case === 'heartbeat' && readHeartbeat(message)?.digestRequest) unverified.deferred.set('digest', message)
  if (payload?.$case !== 'request' && payload?.$case !== 'response') return true
  const url = payload.value.ResourceURL
  if (url !== typeUrls.service && url !== typeUrls.list) return false
  if (payload.$case === 'request') unverified.deferred.set(url, message)
  return true
}

function verified(state: SessionState, effects: Effect[], now: Now): void {
  const { unverified } = state
  if (!unverified) return
  state.unverified = undefined
  askForServices(state, unverified.marked, effects, now)
  for (const message of unverified.deferred.values()) receive(state, message, effects, now)
}

function isBusy(state: SessionState): boolean {
  return importQueueSize(state.importQueue).items > 0
}

function receive(state: SessionState, message: ReplicationMessage, effects: Effect[], now: Now): void {
  const payload = message.Payload
  // Ignore a second Open and messages without content.
  if (!payload || payload.$case === 'open' || state.phase === 'new') return
  if (payload.$case === 'heartbeat') {
    state.silentSinceMs = now.monoMs
    state.status.digestCheck.lastHeartbeatMs = now.monoMs
    state.status.lastHeartbeatMs = now.wallMs
    state.status.lastReceiveMs = now.wallMs
    if (state.phase === 'open' && !defer(state, message)) receiveFields(state, message, effects, now)
  } else if (payload.$case === 'terminated') {
    receiveTerminated(state, effects, now)
  } else if (state.phase === 'open' && !defer(state, message)) {
    if (payload.$case === 'request') receiveRequest(state, payload.value, effects, now)
    else receiveResponse(state, payload.value, effects, now)
  }
}

/**
 * Handles the digest fields that isthmus adds to Heartbeat. An acceptor receives them only from a dialer whose Open announced digest
 * support.
 */
function receiveFields(state: SessionState, message: ReplicationMessage, effects: Effect[], now: Now): void {
  const fields = readHeartbeat(message)
  if (!fields) return
  const { digestCheck } = state.status
  if (fields.marked && state.identity.role === 'dialer') begin(digestCheck, now)
  if (!digestCheck.confirms) return
  if (fields.digestRequest > 0) {
    state.digestReply.expected = fields.expected
    recordRequest(state.digestReply, fields.digestRequest, now)
    if (beginRead(state.digestReply, now)) effects.push({ type: 'read-exports' })
  }
  const { digest, answers } = fields
  if (digest) {
    compareClocks(state.status, fields.wallMs, digestCheck.requests.get(answers), now)
    const { ask: again, excess: names } = compare(digestCheck, { digest, answers }, now, isBusy(state))
    if (again.length > 0) effects.push({ type: 'send', message: resendHeartbeat(again) })
    for (const name of names) enqueue(state.importQueue, excess(name))
    if (again.length > 0 || names.length > 0) {
      effects.push({
        type: 'notice',
        message: 'imported services differ from what the peer exports; requesting them again',
        fields: { slots: again.length, excess: names.length },
      })
    }
    store(state, effects)
  }
  if (fields.resend.length > 0 && mayResend(state.digestReply, now)) {
    sendAgain(state.outbox, fields.resend)
    scheduleRead(state.digestReply, now)
    sendDue(state, effects, now)
  }
}

function receiveRequest(state: SessionState, request: ReplicationMessage_Request, effects: Effect[], now: Now): void {
  const { role, peerId } = state.identity
  // A dialer checks the PeerID if it is set. Acceptors leave it empty in their subscriptions.
  const meaning = subscribe(state.outbox, request, role === 'dialer' ? peerId : undefined)
  if (typeof meaning === 'object') {
    close(state, effects, now, { code: grpcCodes.invalidArgument, message: meaning.fatal }, meaning.fatal)
    return
  }
  if (meaning === 'subscribed') sendDue(state, effects, now)
  else if (request.Error) {
    const url = request.ResourceURL
    const message = request.Error.message.slice(0, maxReasonLength)
    state.status.lastNack = { atMs: now.wallMs, url, code: request.Error.code, message }
    effects.push({
      type: 'notice',
      message: 'peer refused a resource',
      fields: { resourceUrl: url, nonce: clip(request.ResponseNonce), code: request.Error.code, error: message },
    })
  } else {
    // An ACK names only the type of its resource. For types with a single resource, that resource is now accepted.
    if (state.status.lastNack?.url === request.ResourceURL) state.status.lastNack = undefined
    if (request.ResourceURL === typeUrls.bundle && request.ResponseNonce === state.outbox.bundleNonce)
      state.status.acknowledgedBundle = state.outbox.sent[typeUrls.bundle].get(resourceIds.bundle) ?? state.status.acknowledgedBundle
  }
}

function receiveResponse(state: SessionState, response: ReplicationMessage_Response, effects: Effect[], now: Now): void {
  const { role, peerName } = state.identity
  const judgement = judge(state.importQueue, response, role, peerName)
  if (!judgement.ok) {
    effects.push({ type: 'send', message: judgement.answer })
    refused(state, response.ResourceURL, response.ResourceID, judgement.message, effects, now)
    return
  }
  const full = overFull(state.status.digestCheck, judgement.item)
  if (full !== undefined) {
    effects.push({ type: 'send', message: rejection(judgement.item, full) })
    refused(state, response.ResourceURL, response.ResourceID, full, effects, now)
    return
  }
  taken(state.status.digestCheck, judgement.item, response.Resource!.value, now)
  enqueue(state.importQueue, judgement.item)
  store(state, effects)
}

function store(state: SessionState, effects: Effect[]): void {
  for (const { ticket, change } of startNext(state.importQueue)) effects.push({ type: 'store', ticket, change })
}

function stored(state: SessionState, ticket: number, given: StoreError | undefined, effects: Effect[], now: Now): void {
  const error = typeof given === 'string' ? { code: grpcCodes.internal, message: given } : given
  const done = finish(state.importQueue, ticket, error)
  if (!done || state.phase !== 'open') return
  const { item } = done
  const { digestCheck } = state.status
  settled(digestCheck, item, error === undefined, state.importQueue.waiting.has(item.key))
  for (const message of done.answers) effects.push({ type: 'send', message })
  if (error === undefined) {
    state.status.lastReceiveMs = now.wallMs
    if (item.change.kind === 'list') state.status.importedServices = item.change.names.toSorted()
    if (item.change.kind === 'bundle') {
      state.status.refusedBundle = undefined
      verified(state, effects, now)
    }
    const { lastRefusal } = state.status
    if (lastRefusal?.url === item.url && lastRefusal.id === item.id) state.status.lastRefusal = undefined
  } else {
    if (item.change.kind === 'bundle') state.status.refusedBundle = error
    refused(state, item.url, item.id, error.message, effects, now)
  }
  store(state, effects)
  if (!isBusy(state)) idle(digestCheck)
}

function refused(state: SessionState, url: string, id: string, message: string, effects: Effect[], now: Now): void {
  const known = { url: clip(url), id: clip(id), message }
  state.status.lastReceiveMs = now.wallMs
  state.status.lastRefusal = { atMs: now.wallMs, ...known }
  effects.push({
    type: 'notice',
    message: 'refused a resource of the peer',
    fields: { resourceUrl: known.url, resource: known.id, error: message },
  })
}

/** The exports were just read again. If everything due has been sent, send the digest. */
function prove(state: SessionState, exported: ExportedResources, effects: Effect[], now: Now): void {
  const { outbox, digestReply } = state
  digestReply.reading = false
  digestReply.heldBack = false
  setExported(outbox, exported)
  if (sendDue(state, effects, now) && hasRoom(outbox)) {
    const checksum = checksumOf(outbox.resourceDigest)
    const digest = digestReply.expected && checksum.equals(digestReply.expected) ? checksum : digestOf(outbox.resourceDigest)
    handOver(outbox, digest.length)
    effects.push({ type: 'send', message: digestHeartbeat(digest, digestReply.answering, now.wallMs) })
  } else digestReply.heldBack = true
}

/** Sends what is due. Returns true when the peer has been sent everything exported to it. */
function sendDue(state: SessionState, effects: Effect[], now: Now): boolean {
  if (state.phase !== 'open') return false
  const before = state.status.oversized.length
  const { messages, listSent, complete } = flush(state.outbox)
  for (const message of messages) effects.push({ type: 'send', message })
  if (messages.length > 0) state.status.lastSendMs = now.wallMs
  if (listSent) state.status.exportedServices = [...state.outbox.exported!.names]
  state.status.oversized = oversizedOf(state.outbox)
  if (state.status.oversized.length > before) {
    effects.push({
      type: 'notice',
      message: 'a service is too large for one message and is exported without instances; reduce its instances or their metadata',
      fields: { oversized: state.status.oversized },
    })
  }
  if (complete && state.digestReply.heldBack && hasRoom(state.outbox)) {
    state.digestReply.heldBack = false
    scheduleRead(state.digestReply, now)
  }
  return complete
}

function tick(state: SessionState, effects: Effect[], now: Now): void {
  if (state.phase === 'closing') {
    if (now.monoMs >= state.graceEndMs) close(state, effects, now, { code: grpcCodes.ok, message: '' }, undefined)
    return
  }
  if (state.phase !== 'open') return
  const { digestCheck } = state.status
  const digestRequest = nextDigestRequest(digestCheck, now)
  if (digestRequest !== undefined) {
    // A request is a heartbeat, too.
    effects.push({ type: 'send', message: digestRequestHeartbeat(digestRequest, checksumOf(digestCheck.resourceDigest)) })
    state.nextHeartbeatMs = now.monoMs + heartbeatMs
  } else if (now.monoMs >= state.nextHeartbeatMs) {
    effects.push({ type: 'send', message: heartbeat })
    // Skip heartbeats that were missed while the machine slept.
    state.nextHeartbeatMs = Math.max(state.nextHeartbeatMs + heartbeatMs, now.monoMs + 1)
  }
  if (beginRead(state.digestReply, now)) effects.push({ type: 'read-exports' })
  if (!state.holding && now.monoMs >= state.silentSinceMs + silenceMs) {
    close(state, effects, now, { code: grpcCodes.unknown, message: 'heartbeat timeout' }, 'heartbeat timeout')
  } else if (now.monoMs >= state.untakenSinceMs + stalledMs) {
    const message = `the peer has read nothing for ${stalledMs / 1000} s`
    close(state, effects, now, { code: grpcCodes.unavailable, message }, message)
  }
}

/** Send Terminated and END_STREAM together: with a delay between them, a Consul acceptor never ends the call. */
function terminate(state: SessionState, effects: Effect[], now: Now): void {
  if (state.phase === 'new') close(state, effects, now, { code: grpcCodes.ok, message: '' }, undefined)
  if (state.phase !== 'open') return
  effects.push({ type: 'send', message: terminated })
  beginClosing(state, effects, now)
}

function receiveTerminated(state: SessionState, effects: Effect[], now: Now): void {
  effects.push({ type: 'terminated' })
  if (state.phase === 'open') beginClosing(state, effects, now)
}

function beginClosing(state: SessionState, effects: Effect[], now: Now): void {
  state.phase = 'closing'
  state.graceEndMs = now.monoMs + graceMs
  if (state.identity.role === 'dialer') effects.push({ type: 'half-close' })
}

function ended(state: SessionState, error: Status | undefined, effects: Effect[], now: Now): void {
  if (state.phase === 'closing') {
    close(state, effects, now, { code: grpcCodes.ok, message: '' }, undefined)
    return
  }
  const message = error === undefined ? 'stream ended unexpectedly' : `unexpected error receiving from the stream: ${error.message}`
  close(state, effects, now, { code: grpcCodes.unknown, message }, error?.message ?? message)
  if (error?.refusal && state.status.error) state.status.error.refusal = error.refusal
}

/** Closes the stream with the status code that makes a Consul dialer reconnect within 8 s instead of up to 64 s. */
function leave(state: SessionState, effects: Effect[], now: Now): void {
  const message = 'node is not a leader anymore; cannot continue streaming'
  close(state, effects, now, { code: grpcCodes.failedPrecondition, message }, 'this agent is shutting down')
}

function close(state: SessionState, effects: Effect[], now: Now, status: Status, error: string | undefined): void {
  state.phase = 'closed'
  state.status.connected = false
  state.status.error = error === undefined ? undefined : { atMs: now.wallMs, message: error }
  effects.push({ type: 'close', status })
}
