/**
 * Replays recorded HTTP requests against an agent and compares the responses. Ids, indexes, times and certificates are ignored. If a request contains a value
 * of an earlier response, such as `?cas=129`, our value is used instead.
 */
import { existsSync, readdirSync, readFileSync } from 'node:fs'
import { request as httpRequest } from 'node:http'
import { setTimeout as delay } from 'node:timers/promises'
import { responseProblem } from './declared-responses.ts'

export interface Recorded {
  name: string
  /** Name of the recorded agent. */
  agent: string
  request: { method: string; path: string; headers: Record<string, string>; body: unknown }
  response: { status: number; headers: Record<string, string>; json?: unknown; text?: string; binary_length?: number }
}

/** The compared parts of a response: status, relevant headers, and body. */
export interface Answer {
  status: number
  headers: Record<string, string>
  body: unknown
}

const golden = 'test/golden/http'

/** Names of the recordings in an area, sorted. */
export function recordings(area: string): string[] {
  const files = existsSync(`${golden}/${area}`) ? readdirSync(`${golden}/${area}`) : []
  return files
    .filter(file => file.endsWith('.json'))
    .map(file => file.slice(0, -'.json'.length))
    .sort()
}

/** A recording, as `AREA/NAME`. */
export function recording(name: string): Recorded {
  return JSON.parse(readFileSync(`${golden}/${name}.json`, 'utf8')) as Recorded
}

export interface RawAnswer {
  status: number
  headers: Record<string, string>
  body: Buffer
}

/**
 * Sends a request with exactly this path and these headers; fetch would normalize both. Throws if a successful response of isthmus differs
 * from the declaration of its route.
 */
export async function ask(
  url: string,
  method: string,
  path: string,
  headers: Record<string, string> = {},
  body?: Buffer | string,
): Promise<RawAnswer> {
  const answer = await exchange(url, method, path, headers, body)
  const problem = responseProblem(method, path, answer)
  if (problem !== undefined) throw new Error(`the response to ${method} ${path} differs from its declaration in src/wire/api: ${problem}`)
  return answer
}

function exchange(url: string, method: string, path: string, headers: Record<string, string>, body?: Buffer | string): Promise<RawAnswer> {
  const { hostname, port } = new URL(url)
  return new Promise((resolve, reject) => {
    const request = httpRequest({ host: hostname, port, method, path, headers, agent: false }, response => {
      const chunks: Buffer[] = []
      response.on('data', (chunk: Buffer) => chunks.push(chunk))
      response.on('error', reject)
      response.on('end', () => {
        const names = Object.entries(response.headers).map(([name, value]) => [name, String(value)] as const)
        resolve({ status: response.statusCode ?? 0, headers: Object.fromEntries(names), body: Buffer.concat(chunks) })
      })
    })
    request.on('error', reject)
    request.end(body)
  })
}

/** Compared headers. Index headers are compared only for successful reads, because they vary between endpoints for errors. */
const contractHeaders = [
  'content-type',
  'allow',
  'location',
  'vary',
  'x-consul-default-acl-policy',
  'x-consul-contenthash',
  'x-consul-reason',
  'x-content-type-options',
  'content-security-policy',
]
const metaHeaders = ['x-consul-knownleader', 'x-consul-lastcontact', 'x-consul-query-backend', 'x-consul-effective-consistency']

/** URL and ports of our agents, by the name of the recorded agent that they replace. */
export interface ReplayAgent {
  url: string
  /** Its own ports, which differ from the recorded ones. */
  ports: readonly number[]
}

export class Replay {
  readonly #stands: Map<string, ReplayAgent>
  /** Recorded indexes, ids and tokens, and ours for each. Indexes differ between agents. */
  readonly #ours = new Map<string, string>()
  /** The peering token that `aside` generated last, for recordings that lack the request for it. */
  #fresh: string | undefined

  constructor(stands: Record<string, ReplayAgent>) {
    this.#stands = new Map(Object.entries(stands))
  }

  set(agent: string, stand: ReplayAgent): void {
    this.#stands.set(agent, stand)
  }

  #stand(agent: string): ReplayAgent {
    const stand = this.#stands.get(agent)
    if (!stand) throw new Error(`no agent stands for ${agent}`)
    return stand
  }

  /** Both responses in a comparable form. With `unordered`, the order of lists is ignored. */
  async play(recorded: Recorded, unordered = false): Promise<{ wanted: Answer; found: Answer }> {
    const { agent, request, response } = recorded
    const { url } = this.#stand(agent)
    const headers = Object.fromEntries(Object.entries(request.headers).map(([name, value]) => [name, this.#translate(agent, value)]))
    const answer = await ask(url, request.method, this.#translate(agent, request.path), headers, this.#body(request.body, agent))
    const recordedBody = 'json' in response ? response.json : (response.text ?? response.binary_length)
    const ourBody = parsed(answer, recorded)
    this.#learn(agent, recordedBody, ourBody)
    const lower = Object.fromEntries(Object.entries(recorded.response.headers).map(([name, value]) => [name.toLowerCase(), value]))
    // The index in a header may be that of a whole table; ModifyIndex of a record is more exact.
    if (!this.#ours.has(`${agent} ${lower['x-consul-index'] ?? ''}`))
      this.#pair(agent, lower['x-consul-index'], answer.headers['x-consul-index'])
    // A response may contain ports of other agents.
    const settler = new Normalizer(
      [...this.#stands.values()].flatMap(stand => stand.ports),
      unordered,
    )
    return {
      wanted: { status: recorded.response.status, headers: kept(lower, recorded.response.status), body: settler.normalize(recordedBody) },
      found: { status: answer.status, headers: kept(answer.headers, answer.status), body: settler.normalize(ourBody) },
    }
  }

  /**
   * A step that is not in the recording: a request (to alpha, or to the agent before the path: `beta:/v1/...`), a request that is repeated `UNTIL` its response
   * contains a text or is an empty list, or a `WAIT` in milliseconds.
   */
  async aside(method: string, target: string, body?: unknown): Promise<void> {
    if (method === 'WAIT') return delay(Number(target))
    const [, agent = 'alpha', path] = /^(?:(\w+):)?(\/.*)$/.exec(target) as unknown as [string, string | undefined, string]
    const { url } = this.#stand(agent)
    for (let attempt = 0; ; attempt += 1) {
      const answer = await ask(url, method === 'UNTIL' ? 'GET' : method, path, {}, method === 'UNTIL' ? undefined : this.#body(body))
      const text = answer.body.toString()
      if (method === 'UNTIL' ? (body === '[]' ? text === body : text.includes(body as string)) : answer.status === 200) {
        if (path === '/v1/peering/token') this.#fresh = (JSON.parse(text) as { PeeringToken: string }).PeeringToken
        return
      }
      if (method !== 'UNTIL' || attempt === 400) throw new Error(`${method} ${path}: ${answer.status} ${text}`)
      await delay(25)
    }
  }

  #body(body: unknown, agent = 'alpha'): Buffer | string | undefined {
    const token = (body as { PeeringToken?: string } | null | undefined)?.PeeringToken
    const ours = token === undefined ? undefined : (this.#ours.get(token) ?? (token.length > 1000 ? this.#fresh : undefined))
    const bytes = requestBody(ours === undefined ? body : { ...(body as object), PeeringToken: ours })
    return typeof bytes === 'string' ? this.#translate(agent, bytes) : bytes
  }

  #translate(agent: string, path: string): string {
    return path
      .replace(/\b(cas|index)=(\d+)/g, (whole, name: string, value: string) =>
        value.length < 2 ? whole : `${name}=${this.#ours.get(`${agent} ${value}`) ?? value}`,
      )
      .replace(/[0-9a-f]{8}-(?:[0-9a-f]{4}-){3}[0-9a-f]{12}/g, id => this.#ours.get(`${agent} ${id}`) ?? id)
  }

  #pair(agent: string, recorded: unknown, ours: unknown): void {
    if (typeof ours !== 'number' && typeof ours !== 'string') return
    if (typeof recorded === 'number' || typeof recorded === 'string') this.#ours.set(`${agent} ${recorded}`, String(ours))
  }

  #learn(agent: string, recorded: unknown, ours: unknown): void {
    if (typeof recorded !== 'object' || recorded === null || typeof ours !== 'object' || ours === null) return
    // Random ids have no meaningful order, so they cannot be paired by position.
    if (Array.isArray(recorded) && recorded.length > 1 && isRandom(recorded)) return
    for (const [key, value] of Object.entries(recorded)) {
      const other = (ours as Record<string, unknown>)[key]
      if (['ModifyIndex', 'ID', 'AccessorID', 'SecretID'].includes(key)) this.#pair(agent, value, other)
      else if (key === 'PeeringToken') this.#ours.set(value as string, other as string)
      else this.#learn(agent, value, other)
    }
  }
}

function requestBody(body: unknown): Buffer | string | undefined {
  if (body === null || body === undefined) return undefined
  if (typeof body === 'string') return Buffer.from(body, 'latin1')
  const generated = (body as { _generated?: string })._generated ?? ''
  const bytes = /^(\d+) bytes/.exec(generated)
  if (bytes) return Buffer.alloc(Number(bytes[1]), 'x')
  // The recording contains only the beginning of a value that is too large.
  const ops = /^array of (\d+) ops \(total JSON (\d+) bytes\), first: (.*)$/.exec(generated)
  if (!ops) return JSON.stringify(body)
  const [, count, size, first] = ops as unknown as [string, string, string, string]
  return first.endsWith('}') ? `[${Array.from({ length: Number(count) }, () => first).join(', ')}]` : Buffer.alloc(Number(size), ' ')
}

function parsed(answer: RawAnswer, recorded: Recorded): unknown {
  // The bytes differ in each run: compare only whether there are any.
  if (recorded.response.binary_length !== undefined) return answer.body.length > 0 ? recorded.response.binary_length : 0
  const text = answer.body.toString()
  return (answer.headers['content-type'] ?? '').startsWith('application/json') ? (JSON.parse(text) as unknown) : consulsPart(text)
}

function kept(headers: Record<string, string>, status: number): Record<string, string> {
  const names = status < 400 || status === 404 ? [...contractHeaders, ...metaHeaders, 'x-consul-index'] : contractHeaders
  const found = names
    .filter(name => headers[name] !== undefined)
    .map(name => [name, name === 'x-consul-index' ? '#' : headers[name]!] as const)
  return Object.fromEntries(found)
}

const volatileKeys = new Set([
  'CreateIndex',
  'ModifyIndex',
  'PrimaryModifyIndex',
  'LastIndex',
  'CreatedAt',
  'CreateTime',
  'ExpirationTime',
  'UpdatedAt',
  'DeletedAt',
  'StableSince',
  'LastHeartbeat',
  'LastReceive',
  'LastSend',
  'NotBefore',
  'NotAfter',
  'ValidAfter',
  'ValidBefore',
  'SerialNumber',
  'CollectionTime',
  'Timestamp',
])
/** Members that are not compared: Hash, a 64-bit number that clients ignore; the plaintext gRPC port, which only the recorded agents had; and those that only
 * isthmus has. */
const leftOut = new Set(['Hash', 'grpc_port', 'Plaintext', 'RttMs', 'Freshness', 'ImportedFreshness', 'Warnings'])
const uuid = /[0-9a-f]{8}-(?:[0-9a-f]{4}-){3}[0-9a-f]{12}/g
const isUuid = new RegExp(`^${uuid.source}$`)

/** True for a list of objects with random ids, which has no meaningful order. */
function isRandom(list: readonly unknown[]): boolean {
  return list.every(each => typeof each === 'object' && each !== null && isUuid.test((each as { ID?: string }).ID ?? ''))
}

/** The ports of the recorded agents. */
const recordedPort = /^23[0-2]\d\d$/
const defaultPorts = ['8300', '8301', '8302']

/** Replaces values that differ in each run. Members are kept, so that a missing one is noticed. */
class Normalizer {
  readonly #ports: ReadonlySet<string>
  readonly #unordered: boolean

  constructor(ports: readonly number[], unordered: boolean) {
    this.#unordered = unordered
    this.#ports = new Set([...defaultPorts, ...ports.map(String)])
  }

  normalize(value: unknown, key = ''): unknown {
    if (Array.isArray(value)) return this.#list(value)
    if (typeof value === 'object' && value !== null) {
      const members = Object.entries(value).filter(([name]) => !leftOut.has(name))
      return Object.fromEntries(members.map(([name, each]) => [name.replace(uuid, 'uuid'), this.normalize(each, name)]))
    }
    // The first heartbeat follows after 15 seconds.
    if (key === 'LastHeartbeat') return '#'
    if (volatileKeys.has(key) && value !== null) return '#'
    // Only as query metadata in a body. Results of transactions have no such member.
    if (key === 'Index' && typeof value === 'number') return '#'
    if (typeof value === 'number') return this.#isPort(String(value)) ? 'port' : value
    return typeof value === 'string' ? this.#text(value, key) : value
  }

  /** Sorts lists with random ids. */
  #list(value: unknown[]): unknown[] {
    const settled = value.map(each => this.normalize(each))
    if (!this.#unordered && !isRandom(value)) return settled
    return settled
      .map(each => [JSON.stringify(each), each] as const)
      .sort((a, b) => (a[0] < b[0] ? -1 : 1))
      .map(pair => pair[1])
  }

  #isPort(text: string): boolean {
    return recordedPort.test(text) || this.#ports.has(text)
  }

  #text(text: string, key: string): string {
    if (key === 'PeeringToken') return 'token'
    // Depends on whether the first check of a sidecar has already failed.
    if (key === 'Output' && text.startsWith('dial tcp ')) return ''
    if (this.#isPort(text)) return 'port'
    return text
      .replace(/(?<=127\.0\.0\.1:)(\d+)/g, port => (this.#isPort(port) ? 'port' : port))
      .replace(/(current modify index|reset index:) \d+/, '$1 #')
      .replace(/-----BEGIN [^-]+-----[\s\S]*?-----END [^-]+-----\n?/g, 'pem')
      .replace(/\b[0-9a-f]{2}(:[0-9a-f]{2}){19,31}\b/g, 'fingerprint')
      .replace(uuid, 'uuid')
      .replace(/\bpri-[a-z0-9]+\b/g, 'pri')
      .replace(/\b240\.0\.\d+\.\d+\b/g, 'virtual')
  }
}

/** Removes what isthmus adds after Consul's words about a feature that it lacks. */
export function consulsPart(text: string): string {
  return text.replace(/; isthmus has no .*/g, '')
}
