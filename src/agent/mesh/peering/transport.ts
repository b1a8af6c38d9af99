/**
 * Dials other clusters: the two gRPC calls of the peer stream service, each on a new connection, without a client certificate. The server
 * is verified by the name in the token, whatever its address. Dialers use the interface only, so tests can replace network and time.
 */
import { createSecureContext } from 'node:tls'
import { credentials, Metadata, type ClientDuplexStream, type ServiceError } from '@grpc/grpc-js'
import { type TokenRefusal, tokenRefusals } from '../../../mesh/peering/token-refusal.ts'
import { streamRefusals } from '../../../mesh/peering/peering-health.ts'
import type { Clock } from '../../../lib/clock.ts'
import type { DialFault } from '../../../lib/dial/dial-fault.ts'
import { grpcReason } from '../../lib/grpc-reason.ts'
import { dialer } from '../../../lib/dial/dialer.ts'
import { trustOnly } from '../../../lib/tls/tls-trust.ts'
import { GrpcClient } from '../../../wire/grpc/grpc-client.ts'
import type { ExchangeSecretRequest, ReplicationMessage } from '../../../wire/gen/peerstream.ts'
import { grpcCodes, messageLimits, peerStreamService, refusalTrailer } from '../../../wire/peering/peer-stream.ts'
import { monitorDialled } from './grpc-sessions.ts'
import type { Link, StreamHandler } from './driver.ts'
import { probeServer } from './server-probe.ts'
import type { Status } from './session-state.ts'

export interface Target {
  address: string
  /** SNI, and the name that the certificate must carry. */
  serverName: string
  /** The roots that verify the server. Empty means plaintext. */
  caPems: readonly string[]
  /** Whether the address is a mesh gateway of this cluster, which is never dialled through the egress proxy. */
  isLocal?: boolean
  /** Whether the peer no longer lists this address. It is then dialled only while no other responds. */
  former?: boolean
  /** Connect timeout. It is set when there are other addresses to try. */
  connectMs?: number
  /** True after an outage of the server, when all its peers reconnect at once. */
  mayBeBusy?: boolean
}

export interface PeerTransport {
  /** One attempt at one address, with a deadline for connecting. Consul's own dialer would wait for ever. */
  exchange(
    target: Target,
    request: ExchangeSecretRequest,
    connectMs: number,
  ): Promise<
    { ok: true; streamSecret: string } | { ok: false; status: Status; hasProxyFailed?: boolean; refusal?: TokenRefusal | undefined }
  >
  /** Opens a stream and starts the session that `begin` returns. `over` is called once, when the stream has ended. */
  openStream(
    target: Target,
    begin: (link: Link) => StreamHandler,
    clock: Clock,
    over: (status: Status) => void,
  ): { link: Link; ended: Promise<void> }
  /** Says at which step a connection fails. */
  probe?: (target: Target) => Promise<DialFault | undefined>
  /** Whether the address accepts a TCP connection within the timeout. */
  reaches(host: string, port: number, timeoutMs: number): Promise<boolean>
}

/** Deadline for the first message. Acceptors subscribe at once, so silence means that the server hangs or is not a peering server. */
const answerMs = 10_000
/** Replaces `answerMs` once a server that may be busy has accepted the connection. Giving up would only add to its backlog. */
const busyAnswerMs = 60_000
/** Timeout of a silent connection when there are other addresses to try. It is shorter than the default. */
const failoverMs = 30_000
/** Deadline of the secret exchange. It is long, because the peer accepts the secret only once, so giving up wastes the token. */
const exchangeMs = 20_000

const { exchangeSecret, streamResources } = peerStreamService

export const grpcTransport: PeerTransport = {
  probe: probeServer,

  exchange(target, request, connectMs) {
    const client = connect(target)
    return new Promise(resolve => {
      const connecting = setTimeout(() => {
        resolve({
          ok: false,
          status: { code: grpcCodes.deadlineExceeded, message: client.explain(`no connection within ${connectMs / 1000} s`) },
          hasProxyFailed: client.hasProxyFailed,
        })
        call.cancel()
      }, connectMs)
      client.waitForReady(Infinity, () => clearTimeout(connecting))
      const call = client.makeUnaryRequest(
        exchangeSecret.path,
        exchangeSecret.requestSerialize,
        exchangeSecret.responseDeserialize,
        request,
        new Metadata(),
        { deadline: Date.now() + exchangeMs },
        (error: ServiceError | null, response) => {
          client.close()
          resolve(
            error
              ? {
                  ok: false,
                  status: { code: error.code, message: client.explain(grpcReason(error.details)) },
                  refusal: tokenRefusals.find(each => error.metadata.get(refusalTrailer).includes(each)),
                  hasProxyFailed: client.hasProxyFailed,
                }
              : { ok: true, streamSecret: response!.StreamSecret },
          )
        },
      )
    })
  },

  openStream(target, begin, clock, over) {
    const client = connect(target)
    const call: ClientDuplexStream<ReplicationMessage, ReplicationMessage> = client.makeBidiStreamRequest(
      streamResources.path,
      streamResources.requestSerialize,
      streamResources.responseDeserialize,
      new Metadata(),
      {},
    )
    let finished = false
    let silentMs: number | undefined
    const giveUp = (afterMs: number) => {
      silentMs = afterMs
      call.cancel()
    }
    const { connectMs, mayBeBusy } = target
    let answerTimer = clock.after(answerMs, () => {
      if (mayBeBusy && client.hasConnected) answerTimer = clock.after(busyAnswerMs - answerMs, () => giveUp(busyAnswerMs))
      else giveUp(answerMs)
    })
    const connecting = connectMs === undefined ? undefined : clock.after(connectMs, () => giveUp(connectMs))
    client.waitForReady(Infinity, () => {
      connecting?.cancel()
      // grpc-js reports a connection just before it stores it, so attach the monitor in a microtask.
      queueMicrotask(() => (link.monitor = monitorDialled(client, connecting && failoverMs)))
    })
    const link: Link = {
      send: (message, taken) => {
        if (!finished && !call.writableEnded) call.write(message, () => taken())
      },
      halfClose: () => void call.end(),
      close: () => call.cancel(),
      pause: () => void call.pause(),
      resume: () => void call.resume(),
    }
    const handler = begin(link)
    const ended = new Promise<void>(resolve => {
      call.on('data', (message: ReplicationMessage) => {
        answerTimer.cancel()
        handler.receive(message)
      })
      // Every call ends with exactly one status. The 'error' event repeats it and needs a listener.
      call.on('error', () => undefined)
      call.on('status', ({ code, details, metadata }) => {
        finished = true
        answerTimer.cancel()
        connecting?.cancel()
        client.close()
        const refusal = streamRefusals.find(each => metadata.get(refusalTrailer).includes(each))
        const status: Status =
          silentMs === undefined
            ? { code, message: client.explain(grpcReason(details)), ...(refusal && { refusal }) }
            : { code: grpcCodes.unavailable, message: client.explain(`no answer within ${silentMs / 1000} s`) }
        handler.ended(status.code === grpcCodes.ok ? undefined : status)
        resolve()
        over(status)
      })
    })
    handler.open()
    return { link, ended }
  },

  async reaches(host, port, timeoutMs) {
    const connected = await dialer.connect({ host, port }, AbortSignal.timeout(timeoutMs)).catch(() => undefined)
    connected?.socket.destroy()
    return connected !== undefined
  },
}

function connect({ address, serverName, caPems, isLocal }: Target): GrpcClient {
  const secure = caPems.length > 0
  const target = { address, leavesCluster: !isLocal }
  const trust = secure ? credentials.createFromSecureContext(createSecureContext(trustOnly(caPems))) : credentials.createInsecure()
  return new GrpcClient(target, trust, {
    ...(secure && { 'grpc.ssl_target_name_override': serverName }),
    ...(serverName !== '' && { 'grpc.default_authority': serverName }),
    'grpc.max_receive_message_length': messageLimits.received,
    'grpc.max_send_message_length': messageLimits.sent,
    'grpc.enable_retries': 0,
    'grpc.enable_channelz': 0,
  })
}
