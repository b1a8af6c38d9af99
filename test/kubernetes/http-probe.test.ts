// A response that the kubelet accepts also passes through the sidecar.
import { deepStrictEqual } from 'node:assert'
import { once } from 'node:events'
import { createServer, type AddressInfo } from 'node:net'
import { Readable } from 'node:stream'
import t from 'tap'
import { probeKeyHeader } from '../../src/kubernetes/conventions.ts'
import { readHead } from '../../src/kubernetes/pod/http-probe.ts'
import { startProbeServer } from '../../src/kubernetes/pod/probe-server.ts'
import * as fc from '../support/fast-check.ts'

const cases: [name: string, response: string, status: number][] = [
  ['bare line feeds', 'HTTP/1.1 200 OK\n\nok\n', 200],
  ['a repeated Content-Length', 'HTTP/1.1 200 OK\r\nContent-Length: 0\r\nContent-Length: 0\r\n\r\n', 200],
  ['100 kB of headers', `HTTP/1.0 200\r\nX: ${'x'.repeat(100_000)}\r\n\r\n`, 200],
  ['a folded header', 'HTTP/1.1 204 No Content\r\nX: a\r\n b\r\n\r\n', 200],
  ['a Location that is no redirect', 'HTTP/1.1 304 Not Modified\r\nLocation: /\r\n\r\n', 200],
  ['an error after an interim response', 'HTTP/1.1 103 Early Hints\r\n\r\nHTTP/1.1 500 No\r\n\r\n', 500],
  ['incomplete headers', 'HTTP/1.1 200 OK\r\n', 503],
  ['another protocol', 'SSH-2.0\r\n\r\nHTTP/1.1 200 OK\r\n\r\n', 503],
  ['endless headers', `HTTP/1.1 200 OK\r\nX: ${'x'.repeat(2_000_000)}\r\n\r\n`, 503],
]

let response = ''
const app = createServer(socket => socket.on('error', () => {}).once('data', () => socket.end(response)))
await once(app.listen(0, '127.0.0.1'), 'listening')
const unused = () => Promise.reject(new Error('unused'))
const probes = [{ protocol: 'http' as const, port: (app.address() as AddressInfo).port, path: '/' }]
const source = { probes, probeKey: 'key', mode: 'transparent' as const, notReady: unused, metrics: unused, drained: unused }
const server = await startProbeServer({ host: '127.0.0.1', port: 0 }, source)
t.teardown(() => void [app.close(), server.close(), server.closeAllConnections()])

t.test('responses of the app', async t => {
  for (const [name, text, status] of cases) {
    response = text
    const probed = await fetch(`http://127.0.0.1:${(server.address() as AddressInfo).port}/probes/0`, {
      headers: { [probeKeyHeader]: 'key' },
    })
    t.equal(probed.status, status, `${name}: ${await probed.text()}`)
  }
})

function read(text: string, chunkLength: number) {
  const chunks = text.match(new RegExp(`[^]{1,${chunkLength}}`, 'g')) ?? []
  return readHead(Readable.from(chunks.map(each => Buffer.from(each, 'latin1')))).catch((error: Error) => error.message)
}

const chunkLength = fc.integer({ min: 1, max: 200 })
const noise = fc.string({
  unit: fc.oneof(fc.constantFrom('\n', '\r\n', 'HTTP/1.1 200 ', 'HTTP/1.1 100 ', 'Location: /x', '\0\xff'), fc.string()),
})

t.test('only the complete final head decides, however it is split', async t => {
  const parts = fc.record({
    interim: fc.nat(3),
    status: fc.integer({ min: 200, max: 999 }),
    location: fc.constantFrom(undefined, '/next?a=1'),
    value: fc.string(),
    newline: fc.constantFrom('\n', '\r\n'),
  })
  const property = fc.asyncProperty(
    parts,
    noise,
    chunkLength,
    fc.nat(),
    async ({ interim, status, location, value, newline }, body, length, cut) => {
      const final = `HTTP/1.1 ${status} ${value}\nX-Location: ${value}\n${location ? `LOCATION:  ${location}\n` : ''}\n`
      const head = ('HTTP/1.1 103\nLocation: /early\n\n'.repeat(interim) + final).replaceAll('\n', newline)
      deepStrictEqual(await read(head + body, length), { status, location })
      deepStrictEqual(await read(head.slice(0, cut % head.length), length), 'the app closed the connection without a response')
    },
  )
  await t.resolves(fc.assert(property))
})

t.test('arbitrary bytes give the same result in chunks as in one piece', async t => {
  await t.resolves(
    fc.assert(
      fc.asyncProperty(noise, chunkLength, async (text, length) => deepStrictEqual(await read(text, length), await read(text, 9999))),
    ),
  )
})
