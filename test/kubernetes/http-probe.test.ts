// A response that the kubelet accepts also passes through the sidecar.
import { once } from 'node:events'
import { createServer, type AddressInfo } from 'node:net'
import t from 'tap'
import { probeKeyHeader } from '../../src/kubernetes/conventions.ts'
import { startProbeServer } from '../../src/kubernetes/pod/probe-server.ts'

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
