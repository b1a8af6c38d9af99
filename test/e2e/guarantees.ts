// The scene for the guarantees of docs/security.md: a cluster for each kind of proxy, which shares a service with one partner. The test calls the
// public port itself, with the certificates of the partner's services, so that no calling proxy can hide a fault.
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { connect, type TLSSocket } from 'node:tls'
import type { Test } from 'tap'
import { ports } from '../../src/kubernetes/conventions.ts'
import { skip as lacksEnvoy, startEnvoy, startHost, type EnvoyHost } from '../envoy/envoy.ts'
import { Apps } from '../in-process/scene.ts'
import { lacksMounts, startPodProxy } from '../kubernetes/pod-process.ts'
import { freePorts } from '../support/free-ports.ts'
import { start, until, type ClusterProcess, type Running } from '../support/processes.ts'

/** The columns of the table, each with the reason why it cannot run here. */
export const columns = { Sidecar: false, Shared: false, 'In-process': false, Envoy: lacksEnvoy, Kubernetes: lacksMounts } as const
export type Column = keyof typeof columns

/** Responds with the caller's identity. `/hold` sends a first line, and stays open until `/release`. */
const appAt = (port: number) => `
  const held = []
  ;(await import('node:http')).createServer({ keepAliveTimeout: 0 }, ({ url, headers }, response) => {
    if (url === '/hold') return held.push(response), response.write('held;')
    if (url === '/release') for (const each of held.splice(0)) each.end('released;')
    if (url === '/headers') return response.end(JSON.stringify(headers) + ';end;')
    response.end('caller ' + headers['x-forwarded-client-cert'] + ';end;')
  }).listen(${port}, '127.0.0.1')`

/** One mTLS connection, on which requests are sent as text. */
export class Line {
  readonly socket: TLSSocket
  received = ''

  constructor(socket: TLSSocket) {
    this.socket = socket.on('error', () => {}).on('data', (bytes: Buffer) => (this.received += String(bytes)))
  }

  /** Returns the status, or 0 if the connection is closed. */
  async get(path: string, headers = ''): Promise<number> {
    this.received = ''
    this.socket.write(`GET ${path} HTTP/1.1\r\nHost: api\r\n${headers}\r\n`)
    // A busy proxy sends a response in pieces, so the rest of a refusal may come first.
    const isAnswered = () => /HTTP\/1\.1 (?:[^2]\d\d|2[^]*\r\n\r\n[^]*(?:held|end);)/.test(this.received)
    await until(`${path} gets a response`, async () => this.socket.destroyed || isAnswered())
    return Number(/HTTP\/1\.1 (\d{3})/.exec(this.received)?.[1] ?? 0)
  }

  closes(): Promise<boolean> {
    return until('the connection is closed', async () => this.socket.destroyed)
  }
}

interface Place {
  host: EnvoyHost
  https: number
}

interface Service {
  name: string
  appPort: number
  drainTimeS: number
}

type Deployed = Service & Awaited<ReturnType<typeof run>>

export class Guarantees {
  readonly #t: Test
  readonly #partner: ClusterProcess
  readonly #places: Map<Column, Place>
  readonly #deployed = new Map<string, Promise<Deployed>>()

  private constructor(t: Test, partner: ClusterProcess, places: Map<Column, Place>) {
    this.#t = t
    this.#partner = partner
    this.#places = places
  }

  static async start(t: Test, wanted: readonly Column[]): Promise<Guarantees> {
    const { cluster: partner } = await startHost(t, 'partner')
    const places = new Map<Column, Place>()
    for (const column of wanted) {
      const [https] = (await freePorts(1)) as [number]
      const host = await startHost(t, column.toLowerCase(), { default_intention_policy: 'deny' }, { https })
      const { PeeringToken } = (await host.cluster.api('POST', '/v1/peering/token', { PeerName: 'partner' })).json as any
      await partner.api('POST', '/v1/peering/establish', { PeerName: column.toLowerCase(), PeeringToken })
      const Services = [{ Name: '*', Consumers: [{ Peer: 'partner' }] }]
      await host.cluster.api('PUT', '/v1/config', { Kind: 'exported-services', Name: 'default', Services })
      places.set(column, { host, https })
    }
    return new Guarantees(t, partner, places)
  }

  /**
   * Resolves when the partner's `web` and `job` may call the column's service of that protocol. All cases use the same services, so only the
   * last one may stop them. An Envoy keeps closing connections for a while after a revocation, so each case gets a new one, with `drainTimeS`.
   */
  async service(t: Test, column: Column, Protocol: string, { drainTimeS = 3600 } = {}) {
    const place = this.#places.get(column)!
    const { cluster } = place.host
    const [name, owner] = column === 'Envoy' ? [`api${this.#deployed.size}`, t] : [Protocol, this.#t]
    const write = (entry: object) => cluster.api('PUT', '/v1/config', entry)
    /** Replaces the terms of `web`. */
    const share = (terms: object, ...others: object[]) => {
      const Sources = [{ Name: 'web', Limits: {}, ExpiresAt: '', ...terms }, { Name: 'job' }, ...others].map(each =>
        Object.assign({ Peer: 'partner', Action: 'allow' }, each),
      )
      return write({ Kind: 'service-intentions', Name: name, Sources })
    }
    await share({})
    const { running, stop, appPort, host, port } = await this.#deployed.getOrInsertComputed(`${column} ${name}`, async () => {
      await write({ Kind: 'service-defaults', Name: name, Protocol, LocalRequestTimeoutMs: 3_600_000 })
      const service = { name, appPort: (await freePorts(1))[0]!, drainTimeS }
      return { ...service, ...(await run(owner, column, place, service)) }
    })
    const open = async (caller: string) => {
      const { CertPEM: cert, PrivateKeyPEM: key } = (await this.#partner.api('GET', `/v1/agent/connect/ca/leaf/${caller}`)).json as any
      const line = new Line(connect({ host, port, cert, key, rejectUnauthorized: false }))
      t.teardown(() => line.socket.destroy())
      return line
    }
    /** The status of a request on a new connection. */
    const status = async (caller: string, path = '/') => {
      const line = await open(caller)
      return line.get(path).finally(() => line.socket.destroy())
    }
    // Until its checks pass, a sidecar asks each caller to reconnect. It may also still have the terms of the previous case.
    const serves = async () => {
      const line = await open('web')
      return `${await line.get('/')} ${await line.get('/').finally(() => line.socket.destroy())}` === '200 200'
    }
    await until(
      `${name} is healthy`,
      async () => (await cluster.api('GET', `/v1/health/connect/${name}?passing`)).text.length > 5,
      90_000,
      250,
    )
    await until(`${name} serves`, serves, 90_000, 250).catch((error: Error) => {
      throw new Error(`${error.message}: ${running.log().slice(-2000)}`)
    })
    return { name, appPort, cluster, running, stop, write, share, open, status }
  }
}

async function run(t: Test, column: Column, { host, https }: Place, { name, appPort, drainTimeS }: Service) {
  const { cluster } = host
  const [port] = (await freePorts(1)) as [number]
  const kept = (running: Running) => {
    t.teardown(() => running.stop('SIGKILL'))
    return running
  }
  const at = { host: '127.0.0.1', port }
  const definition = { name, port: appPort, connect: { sidecar_service: { port } } }
  const file = join(cluster.directory, `${name}.json`)
  writeFileSync(file, JSON.stringify({ service: definition }))
  const terminated = (running: Running) => ({ ...at, running: kept(running), stop: async () => void running.child.kill() })
  if (column === 'In-process')
    return terminated(await new Apps(cluster).run(appAt(appPort), { service: file, env: { ISTHMUS_DRAIN_TIME: '1h' } }))
  kept(start(process.execPath, ['--input-type=module', '-e', appAt(appPort)]))
  if (column === 'Sidecar') return terminated(await cluster.proxy(name, 'sidecar', '--service', file, '--drain-time', '1h'))
  if (column === 'Kubernetes') {
    const address = `127.52.${port >> 8}.${port & 255}`
    const { running, preStop } = await startPodProxy(t, cluster, https, { name, appPort, addresses: [address] })
    return { host: address, port: ports.public, running, stop: preStop }
  }
  await cluster.cli('services', 'register', file)
  const stop = async () => void (await cluster.api('PUT', `/v1/agent/service/deregister/${name}`))
  if (column === 'Shared')
    return {
      ...at,
      stop,
      running: cluster.proxies.get('all') ?? kept(await cluster.proxy('all', 'sidecar', '--all', '--drain-time', '1h')),
    }
  return { ...at, stop, running: (await startEnvoy(t, host, `${name}-sidecar-proxy`, { drains: true, drainTimeS })).running }
}
