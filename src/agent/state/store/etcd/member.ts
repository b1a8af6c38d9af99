/** One member of etcd, over one HTTP/2 connection. */
import {
  credentials,
  Metadata,
  type ChannelCredentials,
  type ClientDuplexStream,
  type ClientUnaryCall,
  type ServiceError,
} from '@grpc/grpc-js'
import { isIP } from 'node:net'
import { checkServerIdentity, type PeerCertificate } from 'node:tls'
import { hostOfUrl } from '../../../../lib/net/address.ts'
import { GrpcClient } from '../../../../wire/grpc/grpc-client.ts'
import { MeshError } from '../../../../lib/errors.ts'
import { clientContext } from '../../../../lib/tls/tls-trust.ts'
import { etcdApi, type Method } from '../../../../wire/grpc/etcd-api.ts'
import { Refusal, understood } from './errors.ts'
import { readRevision } from './requests.ts'

export interface Endpoint {
  /** The URL as configured, for messages. */
  url: string
  address: string
  /** True for a host name, false for an IP address. */
  isNamed: boolean
  credentials: ChannelCredentials
}

export interface TlsMaterial {
  /** The CA certificate. Like `cert` and `key`, it is PEM text, not a path. */
  ca?: string | undefined
  cert?: string | undefined
  key?: string | undefined
}

export function parseEndpoint(text: string, { ca, cert, key }: TlsMaterial): Endpoint {
  const refuse = (why: string) => new MeshError('bad-request', `the endpoint of etcd ${JSON.stringify(text)} ${why}`)
  if (!URL.canParse(text)) throw refuse('is not a URL; write it as https://HOST:2379')
  const url = new URL(text)
  // Check this before the scheme, whose error message would quote the password.
  if (url.username !== '' || url.password !== '') {
    throw new MeshError('bad-request', `an endpoint of etcd contains a user; give its name and password as separate settings`)
  }
  if (url.protocol !== 'http:' && url.protocol !== 'https:') throw refuse('is neither http:// nor https://')
  // Node warns of an IP address in SNI, so an address is not sent there, and is checked against the certificate explicitly.
  const host = hostOfUrl(url)
  const verify =
    isIP(host) === 0 ? {} : { checkServerIdentity: (_: string, certificate: PeerCertificate) => checkServerIdentity(host, certificate) }
  if (url.protocol === 'https:' && (cert === undefined) !== (key === undefined)) throw new Error('a client certificate needs both files')
  // `URL` leaves out 80 and 443 where they are the default of the scheme.
  const port = url.port || (/:0*(80|443)\/?\s*$/.exec(text)?.[1] ?? '2379')
  return {
    url: text,
    address: `${url.hostname}:${port}`,
    isNamed: isIP(host) === 0,
    credentials:
      url.protocol === 'https:'
        ? credentials.createFromSecureContext(clientContext({ ca, cert, key }), verify)
        : credentials.createInsecure(),
  }
}

export class Member {
  readonly endpoint: Endpoint
  readonly #client: GrpcClient
  readonly #calls = new Set<{ cancel(): void }>()

  constructor(endpoint: Endpoint) {
    this.endpoint = endpoint
    this.#client = new GrpcClient(endpoint, endpoint.credentials, {
      ...(!endpoint.isNamed && { 'grpc.ssl_target_name_override': 'etcd', 'grpc.default_authority': endpoint.address }),
      // etcd limits what it receives, not what it sends: a page of a list may be large.
      'grpc.max_receive_message_length': -1,
      'grpc.max_send_message_length': -1,
      'grpc-node.flow_control_window': 4 * 1024 * 1024,
      'grpc.initial_reconnect_backoff_ms': 100,
      'grpc.min_reconnect_backoff_ms': 100,
      'grpc.max_reconnect_backoff_ms': 1000,
      'grpc.enable_retries': 0,
      'grpc.enable_channelz': 0,
    })
  }

  /** Makes a unary call. Fails with a `Refusal`, or with another error, after which it is unknown whether the call took effect. */
  call<Req, Res>(method: Method<Req, Res>, request: Req, metadata: Metadata, timeoutMs: number): Promise<Res> {
    return new Promise((resolve, reject) => {
      const call: ClientUnaryCall = this.#client.makeUnaryRequest(
        method.path,
        method.requestSerialize,
        method.responseDeserialize,
        request,
        metadata,
        { deadline: Date.now() + timeoutMs },
        (error: ServiceError | null, response?: Res) => {
          this.#calls.delete(call)
          if (error) reject(understood(error))
          else resolve(response!)
        },
      )
      this.#calls.add(call)
    })
  }

  open<Req, Res>(method: Method<Req, Res>, metadata: Metadata, timeoutMs: number): ClientDuplexStream<Req, Res> {
    const options = timeoutMs === Infinity ? {} : { deadline: Date.now() + timeoutMs }
    const stream = this.#client.makeBidiStreamRequest(method.path, method.requestSerialize, method.responseDeserialize, metadata, options)
    this.#calls.add(stream)
    stream.once('status', () => this.#calls.delete(stream))
    return stream
  }

  /** Resolves if the member can serve reads: it reaches the etcd leader, and the leader has a quorum. */
  async probe(timeoutMs: number): Promise<void> {
    try {
      await this.call(etcdApi.range, readRevision(Buffer.from([0])), new Metadata(), timeoutMs)
    } catch (error) {
      // A refusal counts as success, because etcd checks permissions only after it has reached the leader.
      if (!(error instanceof Refusal)) throw error
    }
  }

  /** Cancels all calls and closes the connection. */
  close(): void {
    for (const call of this.#calls) call.cancel()
    this.#client.close()
  }
}
