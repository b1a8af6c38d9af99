/**
 * Forwards queries for names outside our zones to recursors. Each query has its own socket and a random id; a reply counts only if it
 * comes from the address that was asked and repeats the id and the question (RFC 5452). Queries have a timeout, and at most 256 run at once.
 */
import { decode } from 'dns-packet'
import { randomInt } from 'node:crypto'
import { createSocket } from 'node:dgram'
import { connect, isIP } from 'node:net'
import type { Clock } from '../../lib/clock.ts'
import { MeshError } from '../../lib/errors.ts'
import type { Query } from './query.ts'
import { rcodes, rrTypes, type DnsRecord } from './records.ts'
import { questionBytes, writeQuery } from './writer.ts'

export type Transport = 'udp' | 'tcp'

export interface RecursorOptions {
  /** `ip`, `ip:port` or `[ip]:port`. */
  addresses: string[]
  strategy: 'sequential' | 'random'
  timeoutMs: number
  clock: Clock
  random?: () => number
}

type RecursorQuery = Pick<Query, 'flags' | 'question' | 'edns'>

interface Address {
  host: string
  port: number
}

/** Limit of concurrent queries. Each takes a file descriptor, which the agent's other listeners need as well. */
const maxInFlight = 256
const recursionDesired = 0x0100
/** The TC flag, in the third byte of a message. */
const truncatedFlag = 0x02

export class Recursors {
  readonly #options: RecursorOptions
  readonly #addresses: Address[]
  /** Functions that cancel the queries in flight. */
  readonly #inFlight = new Set<() => void>()
  #closed = false

  constructor(options: RecursorOptions) {
    this.#options = options
    this.#addresses = options.addresses.map(parseRecursor)
  }

  get configured(): boolean {
    return this.#addresses.length > 0
  }

  /**
   * Returns the first NOERROR or NXDOMAIN reply of a recursor, or undefined. The reply has the id of the forwarded query, not the client's.
   */
  async ask(query: RecursorQuery, transport: Transport): Promise<Buffer | undefined> {
    for (const address of this.#ordered()) {
      if (this.#closed || this.#inFlight.size >= maxInFlight) return undefined
      const reply = await this.#exchange(address, query, transport)
      const rcode = reply ? reply[3]! & 0x0f : undefined
      if (rcode === rcodes.noError || rcode === rcodes.nameError) return reply
    }
    return undefined
  }

  /** Address and CNAME records of a name; empty if no recursor knows it. */
  async resolve(name: string, type: number): Promise<DnsRecord[]> {
    const question = questionBytes(name, type === rrTypes.aaaa ? rrTypes.aaaa : rrTypes.a)
    if (!question) return []
    const asked = { flags: recursionDesired, question, edns: undefined }
    const reply = await this.ask(asked, 'udp')
    if (!reply) return []
    // Long CNAME chains are truncated over UDP, and the address comes last: ask again over TCP.
    const whole = (reply[2]! & truncatedFlag) === 0 ? undefined : await this.ask(asked, 'tcp')
    return recordsOf(whole ?? reply)
  }

  close(): void {
    this.#closed = true
    for (const end of this.#inFlight) end()
  }

  #ordered(): Address[] {
    if (this.#options.strategy === 'sequential') return this.#addresses
    const random = this.#options.random ?? Math.random
    return this.#addresses
      .map(address => ({ address, at: random() }))
      .sort((a, b) => a.at - b.at)
      .map(({ address }) => address)
  }

  #exchange(address: Address, query: RecursorQuery, transport: Transport): Promise<Buffer | undefined> {
    const message = writeQuery(randomInt(65_536), query)
    return new Promise(resolve => {
      let stop = () => {}
      const finish = (reply?: Buffer) => {
        this.#inFlight.delete(finish)
        timer.cancel()
        stop()
        resolve(reply)
      }
      const timer = this.#options.clock.after(this.#options.timeoutMs, finish)
      const offer = (reply: Buffer) => {
        if (isAnswerTo(reply, message, query.question)) finish(reply)
      }
      this.#inFlight.add(finish)
      stop = transport === 'udp' ? askUdp(address, message, offer, finish) : askTcp(address, message, offer, finish)
    })
  }
}

/** Uses a connected socket, so that the kernel drops datagrams from other addresses. Returns a function that closes it. */
function askUdp({ host, port }: Address, message: Buffer, offer: (reply: Buffer) => void, fail: () => void): () => void {
  const socket = createSocket(isIP(host) === 6 ? 'udp6' : 'udp4')
  let open = true
  socket.on('error', () => fail())
  socket.on('message', offer)
  socket.once('connect', () => {
    if (open) socket.send(message, error => (error ? fail() : undefined))
  })
  // Pass no callback, so that a connect error, such as for an address without a route, is emitted as an event like other errors.
  socket.connect(port, host)
  return () => {
    if (!open) return
    open = false
    socket.close()
  }
}

function askTcp({ host, port }: Address, message: Buffer, offer: (reply: Buffer) => void, fail: () => void): () => void {
  const socket = connect({ host, port })
  let received = Buffer.alloc(0)
  socket.on('error', () => fail())
  socket.on('close', () => fail())
  socket.on('connect', () => socket.write(Buffer.concat([Buffer.from([message.length >> 8, message.length & 0xff]), message])))
  socket.on('data', (chunk: Buffer) => {
    received = Buffer.concat([received, chunk])
    if (received.length < 2) return
    const end = 2 + received.readUInt16BE(0)
    if (received.length < end) return
    offer(received.subarray(2, end))
    fail()
  })
  return () => socket.destroy()
}

/** Checks that a reply has the same id, is a response and repeats the question (RFC 5452, section 9.1). Some recursors lower the name's case. */
function isAnswerTo(reply: Buffer, asked: Buffer, question: Buffer): boolean {
  if (reply.length < 12 + question.length) return false
  return (
    reply.readUInt16BE(0) === asked.readUInt16BE(0) &&
    (reply[2]! & 0xf8) === 0x80 &&
    reply.readUInt16BE(4) === 1 &&
    isSameQuestion(reply.subarray(12, 12 + question.length), question)
  )
}

/** Compares names without regard to case. Lowering all bytes is safe: label lengths are at most 63, below `A`. Type and class are the last 4 bytes. */
function isSameQuestion(a: Buffer, b: Buffer): boolean {
  const name = a.length - 4
  const lower = (question: Buffer) => question.toString('latin1', 0, name).replaceAll(/[A-Z]/g, letter => letter.toLowerCase())
  return a.subarray(name).equals(b.subarray(name)) && (a.equals(b) || lower(a) === lower(b))
}

function recordsOf(reply: Buffer): DnsRecord[] {
  try {
    return (decode(reply).answers ?? []).flatMap((each): DnsRecord[] => {
      if (each.type === 'A' || each.type === 'AAAA') {
        return [{ type: each.type, name: `${each.name}.`, ttl: each.ttl ?? 0, address: each.data }]
      }
      return each.type === 'CNAME' ? [{ type: 'CNAME', name: `${each.name}.`, ttl: each.ttl ?? 0, target: `${each.data}.` }] : []
    })
  } catch {
    return [] // not a valid DNS message: treated like no answer
  }
}

export function parseRecursor(text: string): Address {
  const match = /^(?:\[([^\]]+)\]|([^:]+)):(\d{1,5})$/.exec(text)
  const host = match ? (match[1] ?? match[2]!) : text.replace(/^\[(.+)\]$/, '$1')
  const port = match ? Number(match[3]) : 53
  if (isIP(host) === 0 || port < 1 || port > 65_535) {
    throw new MeshError(
      'invalid',
      `recursor ${JSON.stringify(text)} is not an IP address; write recursors as "10.0.0.2", "10.0.0.2:53" or "[fd00::2]:53"`,
    )
  }
  return { host, port }
}
