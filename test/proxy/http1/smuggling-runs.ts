/** Sends the attacks of smuggling-requests.ts and smuggling-answers.ts through a proxy, and checks what the server, the attacker and another client get. */
import assert from 'node:assert/strict'
import { connect, type Socket } from 'node:net'
import { connect as connectTls } from 'node:tls'
import type { Test } from 'tap'
import { answerAttacks, isDelayed, type AnswerAttack } from './smuggling-answers.ts'
import { attacks } from './smuggling-requests.ts'
import type { Attack, Reached } from './smuggling-words.ts'
import { nodeReads } from './node-reader.ts'
import type { Backend, Backends } from '../../support/backends.ts'
import type { Minted } from '../../support/mint.ts'
import { eventually } from '../../support/until.ts'

/** Time to wait for responses that must not arrive. */
const quietMs = 15
const patienceMs = 60_000

/** A raw connection and the data received on it. */
export class Caller {
  heard = ''
  ended = false
  readonly #socket: Socket
  #wake: (() => void) | undefined

  constructor(socket: Socket) {
    this.#socket = socket
    socket.on('data', (chunk: Buffer) => {
      this.heard += chunk.toString('latin1')
      this.#wake?.()
    })
    for (const event of ['end', 'close'])
      socket.on(event, () => {
        this.ended = true
        this.#wake?.()
      })
    socket.on('error', () => {})
  }

  static plain(port: number): Caller {
    return new Caller(connect({ port, host: '127.0.0.1', noDelay: true, allowHalfOpen: true }))
  }

  /** Connects like a peer with a valid certificate and without a sidecar of isthmus. */
  static peer(port: number, { certPem, keyPem }: Minted): Caller {
    return new Caller(connectTls({ port, host: '127.0.0.1', cert: certPem, key: keyPem, rejectUnauthorized: false }))
  }

  say(text: string): void {
    this.#socket.write(text, 'latin1')
  }

  /** Waits for a condition. Returns false on timeout. */
  async until(condition: () => boolean, waitMs = patienceMs): Promise<boolean> {
    const end = Date.now() + waitMs
    while (!condition()) {
      const left = end - Date.now()
      if (left <= 0) return false
      await new Promise<void>(resolve => {
        const timer = setTimeout(resolve, left)
        this.#wake = () => {
          clearTimeout(timer)
          resolve()
        }
      })
    }
    return true
  }

  /** Statuses of all responses, including interim ones. */
  get statuses(): number[] {
    return [...this.heard.matchAll(/HTTP\/1\.1 (\d{3}) /g)].map(([, status]) => Number(status))
  }

  get finals(): number[] {
    return this.statuses.filter(status => status >= 200)
  }

  leave(): void {
    this.#socket.destroy()
  }
}

let canaries = 0

/** Another client must get the response to its own request, and nothing else. */
async function canary(caller: Caller): Promise<void> {
  const url = `/canary/${++canaries}`
  caller.heard = ''
  caller.say(`GET ${url} HTTP/1.1\r\nHost: api\r\n\r\n`)
  const body = `\r\n\r\nGET ${url}`
  if (!(await caller.until(() => caller.heard.includes(body) || caller.heard.includes('\r\n0\r\n\r\n'))))
    throw new Error(`the canary heard ${JSON.stringify(caller.heard)}`)
  assert.match(caller.heard, new RegExp(`^HTTP/1\\.1 200 OK\\r\\n(?:[\\w-]+: [^\\r]*\\r\\n)*\\r\\nGET ${url}$`))
}

/** The complete and incomplete requests that a server received, without those of the other client. */
async function readOn(came: string[]): Promise<{ whole: Reached[]; begun: number; fields: string[] }> {
  const whole: Reached[] = []
  const fields: string[] = []
  let begun = 0
  for (const bytes of came) {
    const { requests, error } = await nodeReads(Buffer.from(bytes, 'latin1'))
    if (error !== undefined) throw new Error(`node:http refuses what reached the server with ${error}: ${JSON.stringify(bytes)}`)
    for (const { method, url, body, complete, headers } of requests) {
      if (url.startsWith('/canary/')) continue
      if (complete) whole.push({ method, url, body })
      else begun++
      for (let i = 0; i < headers.length; i += 2) fields.push(headers[i]!.toLowerCase())
    }
  }
  return { whole, begun, fields }
}

type App = Pick<Backends, 'takeSeen'>
type Tapped = Pick<Backend, 'name' | 'port' | 'tap'>

export interface Attacker {
  open(): Caller
  /** Sends an attack. */
  send(caller: Caller, text: string): void
  /** Names of the attacks that have another result at this listener. */
  except?: string[]
}

/** Runs one attack against a backend and returns what went wrong. */
async function attack(backends: App, backend: Tapped, attacker: Attacker, other: Caller, attack: Attack): Promise<void> {
  const { reaches = [], refused, part, gone = [] } = attack
  const differs = attack.differs?.[backend.name]
  const answers = differs ?? attack.answers ?? [...reaches.map(() => 200), ...(refused === undefined ? [] : [refused[0]])]
  backend.tap.forget()
  backends.takeSeen()
  const caller = attacker.open()
  attacker.send(caller, attack.send)
  const enough = await caller.until(() => caller.finals.length >= answers.length && (refused === undefined || caller.ended))
  if (answers.length === 0) await caller.until(() => caller.heard !== '' || caller.ended, quietMs)
  await canary(other)
  assert.ok(enough, `heard only ${JSON.stringify(caller.heard)}`)
  assert.deepEqual(caller.finals, answers)
  if (refused !== undefined) assert.ok(caller.heard.endsWith(`\r\nconnection: close\r\n\r\n${refused[1]}`), caller.heard)
  caller.leave()
  if (part || answers.length === 0) await canary(other)

  const { whole, begun, fields } = await readOn(backend.tap.came)
  assert.deepEqual(whole, reaches, 'what reached the server')
  assert.ok(begun <= (part ? 1 : 0), `${begun} requests were begun`)
  for (const name of gone) assert.ok(!fields.includes(name), `${name} reached the server`)
  const seen = backends.takeSeen().filter(({ url }) => !url.startsWith('/canary/'))
  const app = seen.map(({ method, url, body }): Reached => ({ method, url, body }))
  assert.deepEqual(app, differs === undefined ? reaches : [], 'what the app read')
  for (const { fields } of seen)
    for (const name of gone) assert.ok(!fields.includes(name) || name === 'connection', `${name} reached the app`)
}

export async function under(
  t: Test,
  backends: App,
  backend: Tapped,
  attacker: Attacker,
  other = Caller.plain(backend.port),
): Promise<void> {
  t.teardown(() => other.leave())
  await canary(other)
  for (const each of attacks.filter(({ name }) => !attacker.except?.includes(name))) {
    try {
      await attack(backends, backend, attacker, other, each)
      t.pass(each.name)
    } catch (error) {
      t.fail(`${each.name}: ${error instanceof Error ? error.message : String(error)}`)
    }
  }
}

/** Resolves when all pieces of an attack have been written. */
const told: Promise<void>[] = []
/** The client whose request the current attack responds to. */
let attacked: Caller | undefined

/** Answers `/attack/...` with the pieces of that attack, and other paths with the request line. */
export function liar(socket: Socket): void {
  let head = ''
  socket.on('data', (chunk: Buffer) => {
    head += chunk.toString('latin1')
    const end = head.indexOf('\r\n\r\n')
    if (end < 0) return
    const url = head.split(' ')[1]!
    head = ''
    const nth = /^\/attack\/(\d+)$/.exec(url)?.[1]
    if (nth === undefined) socket.write(`HTTP/1.1 200 OK\r\nContent-Length: ${4 + url.length}\r\n\r\nGET ${url}`)
    else told[Number(nth)] = lie(socket, answerAttacks[Number(nth)]!)
  })
}

async function lie(socket: Socket, { pieces }: AnswerAttack): Promise<void> {
  for (const piece of pieces) {
    if (typeof piece === 'string') socket.write(piece, 'latin1')
    else if (typeof piece === 'number') await new Promise(resolve => setTimeout(resolve, piece))
    else if ('end' in piece) socket.end()
    else await eventually(() => attacked!.heard.includes(piece.untilCallerHas))
  }
}

async function lied(backend: Tapped, nth: number, open: () => Caller, other: Caller): Promise<void> {
  const attack = answerAttacks[nth]!
  const { ask = (url: string) => `GET ${url} HTTP/1.1\r\nHost: api\r\n\r\n`, answers, ends, holds, lacks, clean } = attack
  backend.tap.forget()
  const caller = (attacked = open())
  caller.say(ask(`/attack/${nth}`))
  const enough = await caller.until(() => caller.statuses.length >= answers.length && (ends === undefined || caller.ended))
  // A late response must arrive on an idle connection. On a reused one it could be taken for the response to the next request.
  if (isDelayed(attack)) {
    await told[nth]
    await new Promise(resolve => setTimeout(resolve, quietMs))
  }
  await canary(other)
  await canary(other)
  assert.ok(enough, `heard only ${JSON.stringify(caller.heard)}`)
  assert.deepEqual(caller.statuses, answers)
  if (holds !== undefined) assert.ok(caller.heard.includes(holds), caller.heard)
  if (lacks !== undefined) assert.ok(!caller.heard.includes(lacks), caller.heard)
  assert.equal(caller.ended, ends === true, 'the connection of the caller ended')
  if (!ends) await canary(caller)
  caller.leave()
  const stream = backend.tap.came.find(bytes => bytes.includes(` /attack/${nth} `))
  assert.equal(stream?.includes(' /canary/'), clean === true, 'another request went on the stream of the attack')
}

/** Runs every attack of the server `liar`. */
export async function underLies(t: Test, backend: Tapped, open: () => Caller): Promise<void> {
  const other = open()
  t.teardown(() => other.leave())
  for (const [nth, { name }] of answerAttacks.entries()) {
    try {
      await lied(backend, nth, open, other)
      t.pass(name)
    } catch (error) {
      t.fail(`${name}: ${error instanceof Error ? error.message : String(error)}`)
    }
  }
}
