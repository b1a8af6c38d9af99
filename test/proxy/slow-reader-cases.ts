/** A large body whose reader is slow, both ways: no proxy on its way holds more than its windows, and every byte arrives. */
import { createHash, type Hash } from 'node:crypto'
import { once } from 'node:events'
import { existsSync } from 'node:fs'
import type { IncomingMessage, ServerResponse } from 'node:http'
import { Readable, Writable } from 'node:stream'
import { text } from 'node:stream/consumers'
import { pipeline } from 'node:stream/promises'
import type { Test } from 'tap'

export const mebibyte = 1024 * 1024
/** The most that a process may grow above its idle size, whatever the size of the body. */
const allowedBytes = 96 * mebibyte
export const skip = !existsSync('/proc/self/status') && 'this system does not show the memory of a process in /proc'
if (skip) process.stderr.write(`# SKIPPED: ${skip}\n`)
/** Kernel buffers on loopback hold a few MiB on each of five sockets. */
const mayBeUnderWay = 40 * mebibyte

/** A body that is different at every place, made as it is read, with what was handed out so far. */
function startBody(bodyBytes: number): { stream: Readable; hash: Hash; given: () => number } {
  const hash = createHash('sha256')
  let given = 0
  const stream = new Readable({
    highWaterMark: 64 * 1024,
    read() {
      if (given === bodyBytes) return void this.push(null)
      const block = Buffer.alloc(64 * 1024, given % 251)
      block.writeUInt32BE(given / block.length, 0)
      given += block.length
      hash.update(block)
      this.push(block)
    },
  })
  return { stream, hash, given: () => given }
}

/** Takes nothing for a second, then a mebibyte and a rest, again and again. */
function slowReader(whileStopped: () => void): { stream: Writable; hash: Hash } {
  const hash = createHash('sha256')
  let taken = 0
  let started = false
  const stream = new Writable({
    highWaterMark: 16 * 1024,
    write(chunk: Buffer, _encoding, done) {
      hash.update(chunk)
      const before = taken
      taken += chunk.length
      if (!started) {
        started = true
        return void setTimeout(() => {
          whileStopped()
          done()
        }, 1500)
      }
      if (Math.floor(taken / mebibyte) > Math.floor(before / mebibyte)) setTimeout(done, 30)
      else done()
    },
  })
  return { stream, hash }
}

export interface SlowlyRead {
  bodyBytes: number
  /** The app behind the proxies, without a listener for requests. */
  app: NodeJS.EventEmitter
  /** The resident bytes of each proxy. */
  memory: () => number[]
  /** Begins a request. */
  ask: (method: string) => [body: Writable, response: Promise<Readable>]
}

export async function readSlowly(t: Test, { bodyBytes, app, memory, ask }: SlowlyRead): Promise<void> {
  const nextRequest = () => once(app, 'request') as Promise<[IncomingMessage, ServerResponse]>
  const staysSmall = async (t: Test, transfer: () => Promise<unknown>) => {
    const idle = memory()
    let most = idle.map(() => 0)
    const timer = setInterval(() => (most = memory().map((now, i) => Math.max(most[i]!, now - idle[i]!))), 20)
    await transfer().finally(() => clearInterval(timer))
    const report = `${most.map(each => (each / mebibyte).toFixed(1)).join(' and ')} MiB above idle for ${bodyBytes / mebibyte} MiB`
    t.ok(Math.max(...most) < Math.min(allowedBytes, bodyBytes), report)
    t.comment(report)
  }

  await t.test('of a response', async t => {
    const body = startBody(bodyBytes)
    const reader = slowReader(() => t.ok(body.given() < mayBeUnderWay, `the app was asked for ${body.given()} bytes`))
    await staysSmall(t, async () => {
      const sent = nextRequest().then(([, response]) => pipeline(body.stream, response))
      const [request, response] = ask('GET')
      request.end()
      await Promise.all([sent, response.then(body => pipeline(body, reader.stream))])
    })
    t.equal(reader.hash.digest('hex'), body.hash.digest('hex'))
  })

  await t.test('of an upload', async t => {
    const body = startBody(bodyBytes)
    const reader = slowReader(() => t.ok(body.given() < mayBeUnderWay, `the client was asked for ${body.given()} bytes`))
    await staysSmall(t, async () => {
      const read = nextRequest().then(async ([request, response]) => {
        await pipeline(request, reader.stream)
        response.end(reader.hash.digest('hex'))
      })
      const [request, response] = ask('POST')
      await Promise.all([read, pipeline(body.stream, request)])
      t.equal(await text(await response), body.hash.digest('hex'))
    })
  })
}
