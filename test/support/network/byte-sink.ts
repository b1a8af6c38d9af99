/** A TCP service `sink` with a sidecar. It reads slowly, and counts the bytes of each connection. */
import { once } from 'node:events'
import { createServer, type AddressInfo } from 'node:net'
import { until, type ClusterProcess } from '../processes.ts'

/** Returns the sizes of the connections that have ended, but for those of health checks. */
export async function startSink(cluster: ClusterProcess): Promise<number[]> {
  const sizes: number[] = []
  const server = createServer(socket => {
    socket.on('data', () => {
      socket.pause()
      setTimeout(() => socket.resume(), 5)
    })
    socket.on('error', () => {}).on('close', () => socket.bytesRead > 0 && sizes.push(socket.bytesRead))
  })
  await once(server.listen(0, '127.0.0.1').unref(), 'listening')
  const { port } = server.address() as AddressInfo
  await cluster.api('PUT', '/v1/config', { Kind: 'service-defaults', Name: 'sink', Protocol: 'tcp' })
  await cluster.api('PUT', '/v1/agent/service/register', { Name: 'sink', Port: port, Connect: { SidecarService: {} } })
  await cluster.proxy('sink', 'sidecar', '--for', 'sink')
  await until('sink passes', async () => ((await cluster.api('GET', '/v1/health/connect/sink?passing')).json as unknown[]).length > 0)
  return sizes
}

/** A program that writes `lines` lines of 100 bytes to this port at SIGTERM, and exits when they are written. */
export function lastWords(port: number, lines: number): string {
  return `const socket = process.getBuiltinModule('node:net').connect(${port}, '127.0.0.1', () => console.log('connected')).resume()
    process.on('SIGTERM', () => {
      for (let i = 0; i < ${lines}; i++) socket.write('x'.repeat(100))
      socket.end(() => process.exit(0))
    })`
}
