/** The instances of one cluster, in one process: `apps.js ADDRESS PROTOCOL NAME...`. A request to the control port replaces their faults. */
import { createServer } from 'node:http'
import { createServer as createTcpServer } from 'node:net'
import { json } from 'node:stream/consumers'
import { Server, ServerCredentials, status, type handleUnaryCall } from '@grpc/grpc-js'
import { appPort, controlPort, slowMs, whoMethod, type Fault, type Protocol } from './protocols.ts'

const [host, protocol, ...names] = process.argv.slice(2) as [string, Protocol, ...string[]]
let faults: Record<string, Fault | undefined> = {}

function serve(name: string, respond: () => void, fail: () => void): void {
  if (faults[name] === undefined) respond()
  else if (faults[name] === 'slow') setTimeout(respond, slowMs)
  else if (faults[name] === 'errors') fail()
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
    response.end()
  })
}).listen(controlPort, host)
