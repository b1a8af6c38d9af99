/** The dialing end of a peering, without a cluster behind it. It has a CA of its own, asks for terms, and acknowledges everything. */
import { createPublicKey, randomUUID } from 'node:crypto'
import { leafCertificate, newPrivateKey, privateKeyPem } from '../../src/agent/identity/ca/certificate.ts'
import { defaultConfig, readSettings } from '../../src/agent/identity/ca/configuration.ts'
import { commonNameOf, newRoot } from '../../src/agent/identity/ca/root.ts'
import type { Link } from '../../src/agent/mesh/peering/driver.ts'
import { heartbeatMs } from '../../src/agent/mesh/peering/session-state.ts'
import { grpcTransport } from '../../src/agent/mesh/peering/transport.ts'
import { systemClock } from '../../src/lib/clock.ts'
import { decodeToken } from '../../src/mesh/peering/peering-token.ts'
import { serviceId } from '../../src/mesh/names/spiffe.ts'
import { markOpen } from '../../src/wire/peering/freshness.ts'
import { PeeringTrustBundle } from '../../src/wire/gen/peering.ts'
import { sidecarSuffix } from '../../src/mesh/names/service-name.ts'
import { externalSni } from '../../src/mesh/names/sni.ts'
import { ExportedService, ExportedServiceList, type ReplicationMessage } from '../../src/wire/gen/peerstream.ts'
import {
  acknowledgement,
  formatNonce,
  heartbeat,
  resourceIds,
  subscription,
  type TypeUrl,
  typeUrls,
  upsert,
} from '../../src/wire/peering/peer-stream.ts'
import type { ClusterProcess } from '../../test/support/processes.ts'

export class ScriptedPeer {
  readonly name: string
  readonly #clusterId = randomUUID()
  #link: Link | undefined
  #heartbeat: NodeJS.Timeout | undefined
  #ca: Awaited<ReturnType<typeof newRoot>> | undefined
  #nonce = 0
  #isClosing = false
  #onStored = () => {}

  constructor(name: string) {
    this.name = name
  }

  /** Resolves when the hub has stored the root of this peer. */
  async join(hub: ClusterProcess): Promise<void> {
    const { json } = await hub.api('POST', '/v1/peering/token', { PeerName: this.name })
    const decoded = decodeToken((json as { PeeringToken: string }).PeeringToken)
    if (!decoded.ok) throw new Error(decoded.message)
    const { serverAddresses, serverName, ca, peerId: PeerID, establishmentSecret } = decoded.token
    const target = { address: serverAddresses[0]!, serverName, caPems: ca, isLocal: true }
    const exchanged = await grpcTransport.exchange(target, { PeerID, EstablishmentSecret: establishmentSecret }, 60_000)
    if (!exchanged.ok) throw new Error(exchanged.status.message)
    const open = () => {
      const Remote = { Partition: '', Datacenter: this.name, Locality: undefined }
      this.#send({ Payload: { $case: 'open', value: markOpen({ PeerID, StreamSecretID: exchanged.streamSecret, Remote }, 1) } })
      for (const url of Object.values(typeUrls)) this.#send(subscription(url, PeerID))
    }
    const begin = (link: Link) => {
      this.#link = link
      return { open, receive: (message: ReplicationMessage) => this.#receive(message), ended: () => clearInterval(this.#heartbeat) }
    }
    grpcTransport.openStream(target, begin, systemClock, ({ message }) => {
      // Otherwise the benchmark would wait forever for an acknowledgement, or measure fewer peers.
      if (!this.#isClosing) throw new Error(`the stream of ${this.name} has ended: ${message}`)
    })
    this.#heartbeat = setInterval(() => this.#send(heartbeat), heartbeatMs)
    await this.rotateRoot()
  }

  /** Sends a new root and the previous one. Resolves when the hub has stored them. */
  async rotateRoot(): Promise<void> {
    const nowMs = Math.floor(Date.now() / 1000) * 1000
    const ca = await newRoot({ clusterId: this.#clusterId, serial: ++this.#nonce, settings: readSettings(defaultConfig), nowMs })
    const RootPEMs = [ca, this.#ca].flatMap(each => each?.root.rootCert ?? [])
    this.#ca = ca
    const bundle = PeeringTrustBundle.encode(PeeringTrustBundle.fromPartial({ TrustDomain: `${this.#clusterId}.consul`, RootPEMs }))
    await this.#store(typeUrls.bundle, resourceIds.bundle, bundle.finish())
  }

  /** Exports HTTP services behind a mesh gateway on this loopback port. Resolves when the hub has stored them. */
  async export(services: readonly string[], Port: number): Promise<void> {
    const domain = `${this.#clusterId}.consul`
    await this.#store(typeUrls.list, resourceIds.list, ExportedServiceList.encode({ Services: [...services] }).finish())
    for (const name of services) {
      const PeerMeta = { SNI: [externalSni(name, 'hub', domain)], SpiffeID: [serviceId(domain, this.name, name)], Protocol: 'http' }
      const Service = name + sidecarSuffix
      const proxy = { Kind: 'connect-proxy', ID: Service, Service, Port, Proxy: { DestinationServiceName: name }, Connect: { PeerMeta } }
      const Nodes = [{ Node: { Node: 'gateway', Address: '127.0.0.1' }, Service: { ...proxy, Weights: { Passing: 1, Warning: 1 } } }]
      await this.#store(typeUrls.service, Service, ExportedService.encode(ExportedService.fromPartial({ Nodes })).finish())
    }
  }

  #store(url: TypeUrl, id: string, resource: Uint8Array): Promise<void> {
    this.#send(upsert(url, id, formatNonce(++this.#nonce), resource))
    return new Promise(resolve => (this.#onStored = resolve))
  }

  /** The certificate and the key of one of its services, as PEM. */
  async leaf(service: string): Promise<[string, string]> {
    const key = await newPrivateKey({ type: 'ec', bits: 256 })
    const certificate = leafCertificate({
      serial: ++this.#nonce,
      spiffeId: serviceId(`${this.#clusterId}.consul`, this.name, service),
      dnsNames: [],
      publicKey: createPublicKey(key),
      signer: { commonName: commonNameOf(this.#ca!.root), key: this.#ca!.key },
      validity: { notBeforeMs: Date.now() - 60_000, notAfterMs: Date.now() + 86_400_000 },
    })
    return [certificate, privateKeyPem(key)]
  }

  close(): void {
    this.#isClosing = true
    this.#link?.close({ code: 0, message: '' })
  }

  #receive({ Payload: payload }: ReplicationMessage): void {
    if (payload?.$case === 'response') this.#send(acknowledgement(payload.value.ResourceURL, payload.value.Nonce))
    if (payload?.$case !== 'request' || payload.value.ResponseNonce === '') return
    if (payload.value.Error) throw new Error(payload.value.Error.message)
    this.#onStored()
  }

  #send(message: ReplicationMessage): void {
    this.#link!.send(message, () => {})
  }
}
