/** Takes the access logs and spans of the measured proxies, and tells at the end who sent none. */
import { statSync, truncateSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { join } from 'node:path'

export const tracedPercent = 1
/** A long run would write gigabytes. */
const emptyEveryMs = 2000

export class Records {
  readonly directory: string
  /** Bytes that were written, by path. */
  readonly #logs = new Map<string, number>()
  /** Batches that came, by the sender's name. */
  readonly #batches = new Map<string, number>()
  readonly #timer = setInterval(() => this.#empty(), emptyEveryMs).unref()
  readonly #collector = createServer((request, response) => {
    const name = request.url!.slice(1)
    this.#batches.set(name, (this.#batches.get(name) ?? 0) + 1)
    request.resume().on('end', () => response.end())
  }).unref()

  private constructor(directory: string) {
    this.directory = directory
  }

  static async start(directory: string): Promise<Records> {
    const records = new Records(directory)
    await new Promise<void>(resolve => records.#collector.listen(0, '127.0.0.1', resolve))
    return records
  }

  get port(): number {
    return (this.#collector.address() as AddressInfo).port
  }

  /** The file to which the proxies of a product append. */
  logOf(product: string): string {
    const path = join(this.directory, `${product}-access.log`)
    if (!this.#logs.has(path)) {
      writeFileSync(path, '')
      this.#logs.set(path, 0)
    }
    return path
  }

  /** Where they send spans by OTLP/HTTP. */
  collectorOf(product: string): string {
    this.#batches.set(product, this.#batches.get(product) ?? 0)
    return `http://127.0.0.1:${this.port}/${product}`
  }

  /** The logs and the senders of spans of which nothing has come: their figures would be too good. */
  close(): string[] {
    clearInterval(this.#timer)
    this.#collector.close()
    this.#empty()
    return [...this.#logs, ...this.#batches].filter(([, count]) => count === 0).map(([name]) => name)
  }

  #empty(): void {
    for (const [path, bytes] of this.#logs) {
      this.#logs.set(path, bytes + statSync(path).size)
      truncateSync(path)
    }
  }
}

/** Members of proxy-defaults. */
export const logging = (records: Records) => ({ AccessLogs: { Enabled: true, Type: 'file', Path: records.logOf('isthmus') } })
export const tracing = (records: Records) => ({
  Config: { isthmus_trace_endpoint: records.collectorOf('isthmus'), isthmus_trace_percent: tracedPercent },
})
