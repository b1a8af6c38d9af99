/**
 * Writes and refreshes the files from which a gRPC client reads its xDS server, its certificate and the CA roots of each cluster. Each
 * cluster's roots are in a separate file, so that one cluster's CA cannot authenticate the services of another.
 */
import { join } from 'node:path'
import { hostPort } from '../../../../lib/net/address.ts'
import type { AgentAddress } from '../../../../lib/net/agent-address.ts'
import { MeshError, messageOf } from '../../../../lib/errors.ts'
import type { Logger } from '../../../../lib/log.ts'
import { replaceFile } from '../../../../lib/host/replace-file.ts'
import { grpcProviders } from '../../../../mesh/envoy/grpc-clients.ts'
import { compile, type Plan } from '../../../../mesh/plan/plan.ts'
import { InternalClient } from '../../../../api-client/internal-client.ts'
import { Leaf } from '../../../../proxy/control/leaf.ts'
import { SnapshotClient } from '../../../../proxy/control/snapshot-client.ts'
import { joinedPems } from '../../../../lib/tls/pem.ts'

export interface GrpcFilesOptions {
  directory: string
  proxyId: string
  /**
   * The peers of the registration's upstreams. A gRPC client cannot learn of a peer after it starts, so each of these peers gets a file of
   * CA roots even before its peering exists.
   */
  peers: readonly string[]
  /** The address of the agent's gRPC port, which serves xDS. */
  agent: { address: string; port: number; socketPath?: string }
  endpoint: AgentAddress
  token: string
  logger: Logger
}

const firstWriteMs = 15_000
/** How often gRPC reads the files. */
const refresh_interval = '5s'

export class GrpcFiles {
  /** Resolves with the path of the bootstrap file once all files have been written. */
  readonly written: Promise<string>
  readonly #options: GrpcFilesOptions
  readonly #snapshots: SnapshotClient
  readonly #leaf: Leaf
  readonly #contents = new Map<string, string>()
  readonly #timer: NodeJS.Timeout
  #first: { resolve(path: string): void; reject(error: unknown): void } | undefined
  #plan: Plan | undefined

  constructor(options: GrpcFilesOptions) {
    const { proxyId, logger } = (this.#options = options)
    const agent = new InternalClient(options.endpoint)
    this.written = new Promise((resolve, reject) => (this.#first = { resolve, reject }))
    this.#leaf = new Leaf({ agent, proxyId, logger, onLeaf: () => this.#write() })
    this.#snapshots = new SnapshotClient({
      agent,
      proxyId,
      logger,
      onSnapshot: snapshot => {
        const plan = (this.#plan = compile(snapshot, this.#plan))
        const roots = plan?.roots.get(plan.self.trustDomain)
        if (plan) this.#leaf.setIdentity(plan.self.spiffeId, roots?.pems ?? [], [], roots?.revoked)
        this.#write()
      },
      onSync: () => {
        this.#leaf.checkExpiry()
        // Retry a write that has failed.
        this.#write()
      },
      onServersReturned: () => this.#leaf.serversReturned(),
      onRefused: error => this.#first?.reject(error),
    })
    const late = () => new MeshError('unavailable', `no certificate for ${proxyId}: ${this.#leaf.failure ?? 'the agent has sent no plan'}`)
    this.#timer = setTimeout(() => this.#first?.reject(late()), firstWriteMs)
    this.#snapshots.start()
  }

  close(): void {
    clearTimeout(this.#timer)
    this.#snapshots.close()
    this.#leaf.close()
  }

  #write(): void {
    const { identity } = this.#leaf
    if (identity === undefined || this.#plan === undefined) return
    const roots = new Map([...this.#plan.roots.values()].map(({ peer, pems }) => [peer, joinedPems(pems)]))
    const peers = [...new Set([...roots.keys(), ...this.#options.peers])].sort()
    try {
      // The certificate and its key share one file, so that the client never reads a mismatched pair.
      const leaf = this.#file('leaf.pem', `${identity.certPem.trim()}\n${identity.keyPem}`)
      const watched = (config: object) => ({ plugin_name: 'file_watcher', config: { ...config, refresh_interval } })
      const ofPeer = (peer: string) =>
        watched({ ca_certificate_file: this.#file(`${encodeURIComponent(grpcProviders.roots(peer))}.pem`, roots.get(peer) ?? '') })
      const certificate_providers = {
        [grpcProviders.leaf]: watched({ certificate_file: leaf, private_key_file: leaf }),
        ...Object.fromEntries(peers.map(peer => [grpcProviders.roots(peer), ofPeer(peer)])),
      }
      const path = this.#file('bootstrap.json', JSON.stringify(this.#bootstrap(certificate_providers), undefined, 2))
      this.#first?.resolve(path)
      this.#first = undefined
    } catch (error) {
      if (this.#first) this.#first.reject(error)
      else this.#options.logger.warn({ error: messageOf(error) }, 'cannot write the files of the gRPC client; retrying')
    }
  }

  #bootstrap(certificate_providers: object): object {
    const { agent, proxyId, token } = this.#options
    return {
      xds_servers: [
        {
          server_uri: agent.socketPath ? `unix:${agent.socketPath}` : hostPort(agent.address, agent.port),
          channel_creds: [{ type: 'insecure' }],
          server_features: ['xds_v3'],
        },
      ],
      // grpc-js demands a locality.
      node: {
        id: proxyId,
        locality: {},
        metadata: { token, partition: this.#plan?.self.partition, certificate_providers: Object.keys(certificate_providers).join(' ') },
      },
      certificate_providers,
    }
  }

  #file(name: string, content: string): string {
    const path = join(this.#options.directory, name)
    if (this.#contents.get(name) !== content) replaceFile(path, content, 0o600, { isSecret: true, durable: false })
    this.#contents.set(name, content)
    return path
  }
}
