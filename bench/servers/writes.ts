/** Writes keys of the KV store with a number of writers, spread over the servers of a cluster. Each write has a new value. */
import type { Cluster } from '../../test/servers/clusters.ts'
import type { HostedProcess } from '../../test/servers/hosts.ts'
import { Connection } from '../../src/cli/commands/diagnostics/load/connection.ts'
import { Samples, type Latency } from '../../src/cli/commands/diagnostics/load/recorder.ts'
import { cpuMicros } from '../machine/process.ts'

export interface Writes {
  count: number
  perSecond: number
  /** CPU of all processes of the cluster for a write, etcd's included. */
  cpuMicros: number
  /** The part of etcd. */
  etcdMicros: number
  latencyMs: Latency
}

const timeoutMs = 10_000
/** Each writer has as many keys, which it writes in turn. */
const keysEach = 100
const valueBytes = 100

class Writer {
  readonly #bytes: Buffer
  readonly #connection: Connection
  readonly #keyAt: number
  #count = 0

  constructor(host: string, port: number, name: string) {
    const [key, value] = ['0'.padStart(4, '0'), '0'.padStart(valueBytes, '0')]
    const path = `PUT /v1/kv/bench/${name}/`
    this.#keyAt = path.length
    const head = `${path}${key} HTTP/1.1\r\nhost: ${host}:${port}\r\ncontent-length: ${valueBytes}\r\n\r\n`
    this.#bytes = Buffer.from(head + value)
    this.#connection = new Connection({ host, port, method: 'PUT', bytes: this.#bytes, timeoutMs })
  }

  write(): Promise<void> {
    this.#count += 1
    this.#bytes.write(String(this.#count % keysEach).padStart(4, '0'), this.#keyAt)
    this.#bytes.write(String(this.#count).padStart(12, '0'), this.#bytes.length - 12)
    return new Promise((resolve, reject) =>
      this.#connection.send(({ outcome }) => (outcome === 200 ? resolve() : reject(new Error(`a write was answered with ${outcome}`)))),
    )
  }

  close(): void {
    this.#connection.close()
  }
}

export async function measureWrites({ http, servers, etcd }: Cluster, writers: number, seconds: number): Promise<Writes> {
  const all = Array.from({ length: writers }, (_, i) => new Writer(servers[i % servers.length]!.host.address, http, String(i)))
  // Opens the connections.
  await Promise.all(all.map(writer => writer.write()))
  const cpu = (processes: HostedProcess[]) => processes.reduce((sum, { pid }) => sum + cpuMicros(pid), 0)
  const samples = new Samples()
  const before = [cpu(servers), cpu(etcd)] as const
  const beganMs = performance.now()
  const endsMs = beganMs + seconds * 1000
  await Promise.all(
    all.map(async writer => {
      for (let now = performance.now(); now < endsMs;) {
        await writer.write()
        const then = now
        now = performance.now()
        samples.add(now - then)
      }
    }),
  )
  const tookMs = performance.now() - beganMs
  const [ofServers, ofEtcd] = [cpu(servers) - before[0], cpu(etcd) - before[1]]
  all.forEach(writer => writer.close())
  return {
    count: samples.count,
    perSecond: (samples.count / tookMs) * 1000,
    cpuMicros: (ofServers + ofEtcd) / samples.count,
    etcdMicros: ofEtcd / samples.count,
    latencyMs: samples.latency(),
  }
}
