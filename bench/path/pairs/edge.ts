/** A gateway that ends the TLS of clients and calls the app's proxy over mTLS: the API gateway of isthmus, nginx and HAProxy. Only the gateway's CPU counts. */
import { join } from 'node:path'
import { freePorts } from '../../../test/support/free-ports.ts'
import type { Running } from '../../../test/support/processes.ts'
import type { Ground, Pair } from '../pair.ts'
import { startHaproxy } from './haproxy.ts'
import { Mesh, type Build } from './isthmus.ts'
import { inboundHttp, outboundHttp, startNginx } from './nginx.ts'

function measured(port: number, gateway: Running, behind: { stop(): Promise<void> }): Pair {
  return {
    port,
    processes: [{ role: 'gateway', pid: gateway.child.pid! }],
    stop: async () => void (await Promise.all([gateway.stop(), behind.stop()])),
  }
}

export async function startIsthmusEdge(build: Build, ground: Ground): Promise<Pair> {
  const { web } = ground.certificates
  const mesh = await Mesh.start(build, ground, 'dc1')
  const [port, health] = (await freePorts(2)) as [number, number]
  await mesh.serve('api', ground.backend.http, 'http', [{ Name: 'api-gateway', Action: 'allow' }])
  const listener = { Name: 'https', Port: port, Protocol: 'http', TLS: { Certificates: [{ Name: 'site' }] } }
  for (const entry of [
    { Kind: 'file-system-certificate', Name: 'site', Certificate: web.certPath, PrivateKey: web.keyPath },
    { Kind: 'api-gateway', Name: 'api-gateway', Listeners: [listener] },
    { Kind: 'http-route', Name: 'all', Parents: [{ Name: 'api-gateway' }], Rules: [{ Services: [{ Name: 'api' }] }] },
  ])
    await mesh.api('PUT', '/v1/config', entry)
  await mesh.proxy('load', 'sidecar', '--for', 'api')
  await mesh.passes('api')
  return measured(port, await mesh.proxy('measured', 'gateway', '--kind', 'api', '--address', `127.0.0.1:${health}`), mesh)
}

export async function startNginxEdge(nginx: string, ground: Ground): Promise<Pair> {
  const [port, between] = (await freePorts(2)) as [number, number]
  const directory = join(ground.directory, `nginx-${port}`)
  const { web } = ground.certificates
  const inbound = await startNginx(nginx, 'load', join(directory, 'inbound'), inboundHttp(ground, between), between)
  const config = outboundHttp(ground, port, between)
    .replace(
      ' backlog=4096;',
      ` ssl http2 backlog=4096; ssl_protocols TLSv1.2 TLSv1.3; ssl_certificate ${web.certPath}; ssl_certificate_key ${web.keyPath};`,
    )
    .replace(
      'proxy_pass ',
      'proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for; proxy_set_header X-Forwarded-Proto $scheme; proxy_pass ',
    )
  return measured(port, await startNginx(nginx, 'measured', join(directory, 'edge'), config, port), inbound)
}

export async function startHaproxyEdge(haproxy: string, nginx: string, ground: Ground): Promise<Pair> {
  const [port, between] = (await freePorts(2)) as [number, number]
  const { web, api, rootPath } = ground.certificates
  const inbound = await startNginx(nginx, 'load', join(ground.directory, `nginx-${between}`), inboundHttp(ground, between), between)
  const config = `frontend clients
  bind 127.0.0.1:${port} backlog 4096 ssl crt ${web.bothPath} alpn h2,http/1.1
  option forwardfor
  http-request set-header X-Forwarded-Proto https
  default_backend mesh
backend mesh
  server api 127.0.0.1:${between} ssl crt ${web.bothPath} ca-file ${rootPath} verify required verifyhost ${api.dnsName} sni str(${api.dnsName})`
  return measured(
    port,
    await startHaproxy(haproxy, 'measured', join(ground.directory, `haproxy-${port}.cfg`), 'http', config, port, ground.production),
    inbound,
  )
}
