/** The instances of one cluster, in one process: `apps.js ADDRESS PROTOCOL NAME...`. A request to the control port replaces their faults. */
import { createServer } from 'node:http'
import { createServer as createTcpServer } from 'node:net'
import { json } from 'node:stream/consumers'
import { Server, ServerCredentials, status, type handleUnaryCall } from '@grpc/grpc-js'
import { appPort, controlPort, slowMs, whoMethod, type Fault, type Protocol } from './protocols.ts'

const [host, protocol, ...names] = process.argv.slice(2) as [string, Protocol, ...string[]]
let faults: Record<string, Fault | undefined> = {}
/** When each instance with a capacity will have worked off its queue. */
const idleAtMs = new Map<string, number>()

function serve(name: string, respond: () => void, fail: () => void): void {
  const fault = faults[name]
  if (fault === undefined) respond()
  else if (fault === 'slow') setTimeout(respond, slowMs)
  else if (fault === 'errors') fail()
  else if (fault !== 'hangs') {
    const nowMs = performance.now()
    const waitMs = Math.max(0, (idleAtMs.get(name) ?? 0) - nowMs)
    if (waitMs > (fault.maxWaitMs ?? Infinity)) return fail()
    const doneMs = waitMs + 1000 / fault.callsPerSecond
    idleAtMs.set(name, nowMs + doneMs)
    setTimeout(respond, doneMs)
  }
}

const servers: Record<Protocol, (name: string, port: number) => void> = {
  http(name, port) {
    createServer({ keepAliveTimeout: 60_000 }, (_, response) => {
      const respondWith = (code: number) => () => response.writeHead(code).end(name)
      serve(name, respondWith(200), respondWith(503))
    }).listen(port, host)
  },
  grpc(name, port) {
    const who: handleUnaryCall<string, string> = (_, done) =>
      serve(
        name,
        () => done(null, name),
        () => done({ code: status.UNAVAILABLE }),
      )
    const server = new Server()
    server.addService({ who: whoMethod }, { who })
    server.bindAsync(`${host}:${port}`, ServerCredentials.createInsecure(), () => {})
  },
  tcp(name, port) {
    createTcpServer(socket => socket.on('error', () => {}).once('data', () => socket.end(name))).listen(port, host)
  },
}
for (const [index, name] of names.entries()) servers[protocol](name, appPort(index))

createServer((request, response) => {
  void json(request).then(given => {
    faults = given as typeof faults
    for (const name of names) if (faults[name] === undefined) idleAtMs.delete(name)
    response.end()
  })
}).listen(controlPort, host)
