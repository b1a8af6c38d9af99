/**
 * A minimal agent for proxies: the snapshot stream, signing of certificates and the `serving` report, over real HTTP. It sends the resources that a test sets
 * and checks nothing, so that tests can send invalid data to a proxy.
 */
import { createServer, type Server, type ServerResponse } from 'node:http'
import type { AddressInfo } from 'node:net'
import type { Resource, ResourceKind, ResourceValue } from '../../src/mesh/snapshot/snapshot.ts'
import type { Mint, Minted } from './mint.ts'

interface ProxyState {
  resources: Map<string, Resource>
  streams: Set<ServerResponse>
}

export class AgentStandIn {
  readonly #mint: Mint
  /** `stop` waits for them, because the files of the mint are removed next. */
  readonly #signings: Promise<void>[] = []
  readonly #server: Server
  readonly #proxies = new Map<string, ProxyState>()
  #version = 1
  /** The CA that signs; tests may replace it. */
  root: Minted
  /** Its URL; kept after `stop`. */
  url = ''
  /** Number of signed certificates. */
  signed = 0
  /** Proxies that reported that they are serving. */
  readonly serving: string[] = []
  /** What gateways have reported about the ways to peers. */
  readonly ways: unknown[] = []
  /** Of an agent that is not a server: how long ago a server confirmed what it sends. While that is not 0, it has no certificate signed. */
  ageMs: number | undefined
  /** Lifetime of the certificates that it signs. */
  leafDays = 3
  /** Signs this SPIFFE id instead of that of the proxy. */
  signAs: string | undefined

  constructor(mint: Mint, root: Minted) {
    this.#mint = mint
    this.root = root
    this.#server = createServer((request, response) => {
      const [, , , , what, id] = (request.url ?? '').split('/')
      const proxyId = decodeURIComponent(id ?? '')
      const told = this.#proxies.get(proxyId)
      if (!told) return void response.writeHead(404).end('no such proxy')
      if (what === 'sign') {
        const chunks: Buffer[] = []
        request.on('data', (chunk: Buffer) => chunks.push(chunk))
        request.on('end', () => void this.#signings.push(this.#sign(proxyId, Buffer.concat(chunks).toString(), response)))
        return
      }
      if (what === 'way') return void request.toArray().then(chunks => this.ways.push(JSON.parse(chunks.join(''))) && response.end('{}'))
      if (what === 'serving') {
        this.serving.push(proxyId)
        return void response.end('{}')
      }
      response.writeHead(200, { 'content-type': 'application/x-ndjson' })
      told.streams.add(response)
      response.once('close', () => told.streams.delete(response))
      this.#send(response, [...told.resources.values()])
    })
  }

  async start(port = 0): Promise<void> {
    await new Promise<void>(resolve => this.#server.listen(port, '127.0.0.1', resolve))
    this.url = `http://127.0.0.1:${(this.#server.address() as AddressInfo).port}`
  }

  /** Adds or replaces resources of a proxy and sends them; null deletes a resource. */
  tell(proxyId: string, resources: { [K in ResourceKind]: [K, string, ResourceValue<K> | null] }[ResourceKind][]): void {
    let told = this.#proxies.get(proxyId)
    if (!told) this.#proxies.set(proxyId, (told = { resources: new Map(), streams: new Set() }))
    const lines = resources.map(([kind, name, value]) => ({ kind, name, version: String(this.#version++), value }) as Resource)
    for (const line of lines) {
      if (line.value === null) told.resources.delete(`${line.kind}/${line.name}`)
      else told.resources.set(`${line.kind}/${line.name}`, line)
    }
    for (const stream of told.streams) this.#send(stream, lines)
  }

  /** Writes raw text to all streams of a proxy. */
  writeRaw(proxyId: string, text: string): void {
    for (const stream of this.#proxies.get(proxyId)!.streams) stream.write(text)
  }

  /** Breaks all connections, like a killed agent. */
  async stop(): Promise<void> {
    const closed = new Promise(resolve => this.#server.close(resolve))
    this.#server.closeAllConnections()
    await Promise.all([closed, ...this.#signings.splice(0)])
  }

  #send(stream: ServerResponse, lines: Resource[]): void {
    stream.write([...lines, { kind: 'sync', revision: this.#version, ageMs: this.ageMs }].map(line => `${JSON.stringify(line)}\n`).join(''))
  }

  async #sign(proxyId: string, body: string, response: ServerResponse): Promise<void> {
    if (this.ageMs) return void response.writeHead(500).end('No known Consul servers')
    const self = [...this.#proxies.get(proxyId)!.resources.values()].find(resource => resource.kind === 'self')!.value as {
      spiffeId: string
    }
    const certPem = await this.#mint.sign(this.root, (JSON.parse(body) as { CSR: string }).CSR, {
      san: `URI:${this.signAs ?? self.spiffeId}`,
      days: this.leafDays,
    })
    this.signed += 1
    const now = Date.now()
    response.end(
      JSON.stringify({ CertPEM: certPem, SpiffeID: self.spiffeId, ValidAfterMs: now, ValidBeforeMs: now + this.leafDays * 86_400_000 }),
    )
  }
}
