/** One secure cluster: its processes, its service instances, and the operator's access by API and by command. */
import { execFile } from 'node:child_process'
import { mkdirSync, readFileSync } from 'node:fs'
import type { IncomingHttpHeaders, IncomingMessage } from 'node:http'
import { request } from 'node:https'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import { cliPath } from '../support/processes.ts'
import { until } from '../support/until.ts'
import { guestClients } from './guests.ts'
import { directory, note } from './journal.ts'
import { Supervised } from './supervised.ts'

/** Both sites have these names. `db` speaks TCP and calls nothing; the others speak HTTP. */
export const services = ['a', 'b', 'c', 'db']
export const callerNames = ['a', 'b', 'c']

/** Timeout of a wait that faults can delay. It exceeds all faults of a round together. */
export const recoveryMs = 240_000

let lastPort = 12_000
/** The campaign has a network namespace of its own, so every port is free. */
export const nextPort = () => ++lastPort

/** An app with its sidecar. */
export interface Instance {
  site: Site
  service: string
  /** For the event log. */
  name: string
  sidecar: Supervised
  /** The app calls by name through this port, or else through `heldAddresses` or `upstreams`. */
  httpProxy?: number
  /** Ports by `SERVICE@SITE`. */
  upstreams?: Record<string, number>
  /** Virtual addresses by name. */
  heldAddresses?: Map<string, string>
  appPort?: number
  /** The number of calls that have reached the app. */
  served: number
  /** `enforcedMs` is infinite until the proxies have confirmed the eviction. */
  eviction?: { enforcedMs: number } | undefined
}

export function virtualName(service: string, site: Site, caller: Site): string {
  return site === caller ? `${service}.virtual.consul` : `${service}.virtual.${site.name}.consul`
}

export interface ApiResponse<T> {
  json: T
  headers: IncomingHttpHeaders
}

export interface CommandResult {
  code: number
  stdout: string
  stderr: string
}

export class Site {
  readonly name: string
  readonly directory: string
  readonly ports = { https: nextPort(), grpc: nextPort(), rpc: nextPort(), gateway: nextPort(), clientHttps: nextPort() }
  readonly processes = new Set<Supervised>()
  readonly instances = new Set<Instance>()
  /** The registrations that the shared sidecar of the server's host serves. */
  readonly registrations: { Connect: { SidecarService: { Port: number } } }[] = []
  readonly guestClients = guestClients(this)
  peer: Site = this
  trustDomain = ''
  rotations = 0

  constructor(name: string) {
    this.name = name
    this.directory = join(directory, name)
    mkdirSync(join(this.directory, 'tokens'), { recursive: true, mode: 0o700 })
  }

  /** The instances that are not evicted. */
  get members(): Instance[] {
    return [...this.instances].filter(each => !each.eviction)
  }

  process(name: string): Supervised {
    return [...this.processes].find(each => each.name === `${this.name}-${name}`)!
  }

  /** `command` is split at spaces. `agentPort` is null for a process that finds its server by an enrolment file. */
  launch(name: string, command: string, agentPort: number | null = this.ports.https): Supervised {
    const launched = new Supervised(`${this.name}-${name}`, command.split(' '), this.#options(agentPort))
    this.processes.add(launched)
    return launched
  }

  /** Sends one request with the management token. Throws unless the status is 200. */
  async api<T>(method: string, path: string, body?: unknown, port = this.ports.https): Promise<ApiResponse<T>> {
    const payload = body === undefined ? '' : JSON.stringify(body)
    const token = readFileSync(join(this.directory, 'data', 'management-token'), 'utf8').trim()
    const headers = { 'content-length': Buffer.byteLength(payload), 'x-consul-token': token }
    const response = await new Promise<IncomingMessage>((resolve, reject) => {
      request({ host: '127.0.0.1', port, method, path, headers, agent: false, rejectUnauthorized: false }, resolve)
        .on('error', reject)
        .end(payload)
    })
    const received = await text(response)
    if (response.statusCode !== 200) throw new Error(`${method} ${path}: ${response.statusCode} ${received}`)
    return { json: (received.trim() && JSON.parse(received)) as T, headers: response.headers }
  }

  /** Runs `isthmus` once, and logs its output. `command` is split at spaces. */
  async run(command: string): Promise<CommandResult> {
    const result = await new Promise<CommandResult>(resolve => {
      execFile(process.execPath, [cliPath, ...command.split(' ')], this.#options(this.ports.https), (error, stdout, stderr) =>
        resolve({ code: error ? Number(error.code ?? -1) : 0, stdout, stderr }),
      )
    })
    const output = `\n${result.stdout}${result.stderr}`.trimEnd().replaceAll('\n', '\n    ')
    note(`${this.name}: isthmus ${command}: exit code ${result.code}${output}`)
    return result
  }

  /** Repeats a command until it succeeds. A failed attempt may have taken effect, so `isRepeated` weakens what the output must say. */
  async runUntilDone(command: string): Promise<CommandResult & { isRepeated: boolean }> {
    let attempts = 0
    return this.retry(`isthmus ${command}`, async () => {
      const result = await this.run(command)
      attempts += 1
      if (result.code !== 0) throw new Error(result.stderr)
      return { ...result, isRepeated: attempts > 1 }
    })
  }

  /** Repeats `attempt` while it throws or returns false, as it may while the server is down. */
  retry<T>(what: string, attempt: () => Promise<T | undefined | false>): Promise<T> {
    return until(`${this.name}: ${what}`, attempt, recoveryMs, 300)
  }

  #options(agentPort: number | null) {
    const env = { HOME: this.directory, ...(agentPort && { ISTHMUS_HTTP_ADDR: `https://127.0.0.1:${agentPort}` }) }
    return { cwd: this.directory, env }
  }
}
