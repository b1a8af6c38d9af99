// A mesh gateway, and `api` (http), `db` (tcp) and `web` with Envoy sidecars, in a real Consul.
import { freePorts } from '../support/free-ports.ts'
import type { ConsulProcess } from './consul-process.ts'
import { EnvoyProcess } from './live/envoy-process.ts'

type EnvoyPlan = [name: string, flags: string[], port: number]

/** Registers a mesh gateway and three services with sidecars. Returns the flags and the port of each Envoy. */
export async function registerServices(consul: ConsulProcess, app: number, Upstreams: object[]): Promise<EnvoyPlan[]> {
  const [gateway, ...sidecars] = (await freePorts(4)) as [number, ...number[]]
  const put = (body: object) => consul.api('PUT', '/v1/agent/service/register', { Address: '127.0.0.1', ...body })
  await consul.api('PUT', '/v1/config', { Kind: 'service-defaults', Name: 'api', Protocol: 'http' })
  await put({ Kind: 'mesh-gateway', Name: 'gateway', Port: gateway })
  const envoys: EnvoyPlan[] = [['gateway', ['-gateway', 'mesh', '-proxy-id', 'gateway'], gateway]]
  for (const [i, Name] of ['api', 'db', 'web'].entries()) {
    const Proxy = { DestinationServiceName: Name, DestinationServiceID: Name, LocalServicePort: app, ...(Name === 'web' && { Upstreams }) }
    await put({ Name, Port: app })
    await put({ Kind: 'connect-proxy', Name: `${Name}-sidecar-proxy`, Port: sidecars[i], Proxy })
    envoys.push([Name, ['-sidecar-for', Name], sidecars[i]!])
  }
  return envoys
}

/** Adds each Envoy to `running` as it starts, so that a test can stop it even if another one fails to start. */
export async function startEnvoys(consul: ConsulProcess, envoys: EnvoyPlan[], token: string, running: EnvoyProcess[]): Promise<void> {
  const start = async ([name, flags, port]: EnvoyPlan) =>
    running.push(await EnvoyProcess.start(consul, name, [...flags, '-token', token], () => Promise.resolve(port)))
  await Promise.all(envoys.map(start))
}
