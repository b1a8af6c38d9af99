/** Checks over UDP and HTTP/2, and scripts: which results pass, and their output. */
import { execFile } from 'node:child_process'
import dgram from 'node:dgram'
import http2 from 'node:http2'
import type { AddressInfo } from 'node:net'
import { promisify } from 'node:util'
import t from 'tap'
import { Server, ServerCredentials } from '@grpc/grpc-js'
import { probeOf, typeOf } from '../../src/checks/probes.ts'
import type { CheckDefinition } from '../../src/mesh/catalog/check.ts'
import { isAlive } from '../support/processes.ts'
import { eventually, until } from '../support/until.ts'

const never = new AbortController().signal
const run = (definition: CheckDefinition) => probeOf(definition)!(definition, never)

t.test('a UDP check passes unless the port refuses', async t => {
  const socket = dgram.createSocket('udp4')
  await new Promise<void>(resolve => socket.bind(0, '127.0.0.1', resolve))
  const udp = `127.0.0.1:${socket.address().port}`
  t.same(await run({ udp, timeoutMs: 50 }), { status: 'passing', output: `UDP connect ${udp}: Success` }, 'silence is no failure')
  socket.on('message', (_message, from) => socket.send('x', from.port, from.address))
  t.match(await run({ udp, timeoutMs: 60_000 }), { status: 'passing' }, 'an answer ends it')
  await new Promise<void>(resolve => socket.close(resolve))
  t.same(await run({ udp, timeoutMs: 60_000 }), { status: 'critical', isRefused: true, output: `read udp ${udp}: connection refused` })
  t.match(await run({ udp: 'nowhere' }), { status: 'critical', output: 'dial udp: address nowhere: missing port in address' })
})

t.test('a UDP check of a host without an address is critical, and the agent goes on', async t => {
  // No resolver is asked about a name with an empty label.
  t.match(await run({ udp: 'a..b:53', timeoutMs: 60_000 }), { status: 'critical', output: /^read udp a\.\.b:53: getaddrinfo / })
})

t.test('an H2PING check passes when a ping is answered', async t => {
  const server = http2.createServer()
  await new Promise<void>(resolve => server.listen(0, '127.0.0.1', resolve))
  const h2ping = `127.0.0.1:${(server.address() as AddressInfo).port}`
  t.same(await run({ h2ping, h2pingUseTls: false }), { status: 'passing', output: 'HTTP2 ping was successful' })
  t.match(await run({ h2ping, timeoutMs: 60_000 }), { status: 'critical', output: /^HTTP2 ping failed: / }, 'TLS unless told')
  await new Promise(resolve => server.close(resolve))
  t.match(await run({ h2ping, h2pingUseTls: false }), { status: 'critical', output: /connection refused/ })
})

t.test('a gRPC check asks the health service of a real server', async t => {
  const statuses: Record<string, number> = { '': 1, web: 1, down: 2 }
  const server = new Server()
  const plain = (value: Buffer) => value
  const definition = {
    check: {
      path: '/grpc.health.v1.Health/Check',
      requestStream: false,
      responseStream: false,
      requestSerialize: plain,
      requestDeserialize: plain,
      responseSerialize: plain,
      responseDeserialize: plain,
    },
  } as const
  server.addService(definition, {
    check(call: { request: Buffer }, answer: (error: object | null, value?: Buffer) => void) {
      const status = statuses[call.request.subarray(2).toString()]
      if (status === undefined) answer({ code: 5, details: 'unknown service' })
      else answer(null, Buffer.from([8, status]))
    },
  })
  const port = await new Promise<number>((resolve, reject) =>
    server.bindAsync('127.0.0.1:0', ServerCredentials.createInsecure(), (error, bound) => (error ? reject(error) : resolve(bound))),
  )
  const at = `127.0.0.1:${port}`
  t.same(await run({ grpc: at }), { status: 'passing', output: `gRPC check ${at}: success` })
  t.match(await run({ grpc: `${at}/web` }), { status: 'passing' })
  t.same(await run({ grpc: `:${port}` }), { status: 'passing', output: `gRPC check :${port}: success` }, 'without a host: this one')
  t.same(await run({ grpc: `${at}/down` }), { status: 'critical', output: `gRPC ${at}/down serving status: NOT_SERVING` })
  t.match(await run({ grpc: `${at}/other` }), { status: 'critical', output: /rpc error: code = NotFound desc = unknown service$/ })
  t.match(await run({ grpc: at, grpcUseTls: true, timeoutMs: 60_000 }), { status: 'critical' })
  server.forceShutdown()
  t.match(await run({ grpc: at }), { status: 'critical', output: /connection refused/ })
})

t.test('the exit status of a script is its result', async t => {
  const shell = (script: string, more: CheckDefinition = {}) => run({ args: ['/bin/sh', '-c', script], ...more })
  t.same(await shell('echo fine'), { status: 'passing', output: 'fine\n' })
  t.same(await shell('echo hm >&2; exit 1'), { status: 'warning', output: 'hm\n' })
  t.same(await shell('exit 2'), { status: 'critical', output: '' })
  t.same(await shell('kill -9 $$'), { status: 'critical', output: '' })
  t.same(await run({ script: 'exit 1' }), { status: 'warning', output: '' })
  t.match(await run({ args: ['/no/such/program'] }), { status: 'critical', output: /ENOENT/ })
  t.same(await shell('printf 1234567890', { outputMaxSize: 4 }), { status: 'passing', output: 'Captured 4 of 10 bytes\n...\n7890' })
})

t.test(
  'a script check without a free file descriptor reports the shortage, and the agent goes on',
  { skip: process.platform === 'win32' },
  async t => {
    const module = new URL('../../src/checks/script.js', import.meta.url).href
    const program = `
    import { checkScript } from ${JSON.stringify(module)}
    import { openSync, writeSync } from 'node:fs'
    const files = []
    try { for (;;) files.push(openSync('/dev/null')) } catch {}
    const outcome = await checkScript({ args: ['/bin/true'] }, new AbortController().signal)
    setImmediate(() => writeSync(1, JSON.stringify(outcome)))`
    const shell = ['-c', 'ulimit -n 64 && exec "$0" --input-type=module -e "$1"', process.execPath, program]
    const { stdout } = await promisify(execFile)('/bin/sh', shell)
    t.same(JSON.parse(stdout), { status: 'critical', output: 'spawn /bin/true EMFILE', shortage: 'EMFILE' })
  },
)

t.test('a script that takes too long ends with all that it started', async t => {
  // On a busy machine, the timeout may come before the shell has started its child.
  const { status, output } = await until('a run has started its child', async () => {
    const outcome = await run({ args: ['/bin/sh', '-c', 'sleep 1000 & echo $!; wait'], timeoutMs: 300 })
    return outcome.output.includes('\n') && outcome
  })
  t.equal(status, 'critical', 'the check is critical')
  t.match(output, /^Timed out \(300ms\) running check\n\n\d+\n$/, 'its output names the timeout')
  await t.resolves(
    eventually(() => !isAlive(Number(output.split('\n')[2]))),
    'the child has ended',
  )
})

t.test('each kind has the type that the API tells', t => {
  const definitions: CheckDefinition[] = [
    { http: 'a' },
    { tcp: 'a' },
    { udp: 'a' },
    { grpc: 'a' },
    { h2ping: 'a' },
    { args: ['a'] },
    { script: 'a' },
    { aliasNode: 'a' },
    { ttlMs: 1 },
  ]
  t.same(definitions.map(typeOf), ['http', 'tcp', 'udp', 'grpc', 'h2ping', 'script', 'script', 'alias', 'ttl'])
  t.end()
})
