// One cluster of real processes: an agent, the sidecar of api with a test application, and the sidecar of web, which calls it.
import { createServer, type Server } from 'node:http'
import type { AddressInfo } from 'node:net'
import { freePorts } from '../free-ports.ts'
import { call, ClusterProcess, until } from '../processes.ts'

export interface OneCluster {
  cluster: ClusterProcess
  /** Port of web's sidecar for api. */
  apiPort: number
  /** Port of the application itself. */
  appPort: number
  stop(): Promise<void>
}

/** `flags` has further flags for both sidecars. */
export async function startOneCluster(flags: (name: string) => string[] = () => []): Promise<OneCluster> {
  const app = await startApp()
  const appPort = (app.address() as AddressInfo).port
  const cluster = await ClusterProcess.startInsecure('east')
  const stop = async () => {
    await cluster.stop()
    app.closeAllConnections()
    await new Promise(resolve => app.close(resolve))
  }
  try {
    const [apiPort] = (await freePorts(1)) as [number]
    await registerPair((path, body) => cluster.api('PUT', path, body), apiPort, appPort)
    await Promise.all(['api', 'web'].map(name => cluster.proxy(name, 'sidecar', '--for', name, ...flags(name))))
    await until('a request crosses', async () => (await call(apiPort, '/', { timeoutMs: 1000 })).status === 200)
    return { cluster, apiPort, appPort, stop }
  } catch (error) {
    await stop()
    throw error
  }
}

/** Answers with the request body. */
export async function startApp(): Promise<Server> {
  const app = createServer((incoming, outgoing) => {
    const chunks: Buffer[] = []
    incoming.on('data', (chunk: Buffer) => chunks.push(chunk))
    const respond = () => outgoing.end(`api heard ${Buffer.concat(chunks).toString()}`)
    const delayMs = Number(incoming.headers['x-delay-ms'] ?? 0)
    incoming.on('end', () => (delayMs > 0 ? setTimeout(respond, delayMs) : respond()))
  })
  await new Promise<void>(resolve => app.listen(0, '127.0.0.1', resolve))
  return app
}

/** Registers api with protocol http, and web with an upstream for it. */
export async function registerPair(
  put: (path: string, body: unknown) => Promise<unknown>,
  apiPort: number,
  appPort: number,
): Promise<void> {
  await put('/v1/config', { Kind: 'service-defaults', Name: 'api', Protocol: 'http' })
  await put('/v1/agent/service/register', { Name: 'api', Port: appPort, Connect: { SidecarService: {} } })
  const Upstreams = [{ DestinationName: 'api', LocalBindPort: apiPort }]
  await put('/v1/agent/service/register', { Name: 'web', Port: 9, Connect: { SidecarService: { Proxy: { Upstreams } } } })
}
