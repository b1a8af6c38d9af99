/**
 * A gateway that identifies a partner by its client certificate, and the app's proxy behind it, with a rate limit that is never reached. wrk cannot
 * present a certificate, so an nginx on the core of the load is the partner's client. Its CPU does not count.
 */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { guestHost } from '../../../src/mesh/names/guest-names.ts'
import { guestsPath } from '../../../src/wire/sharing/guests.ts'
import { sharesPath } from '../../../src/wire/sharing/shares.ts'
import { freePorts } from '../../../test/support/free-ports.ts'
import { call, until } from '../../../test/support/processes.ts'
import { pairOf, type Ground, type Pair } from '../pair.ts'
import { Mesh, type Build } from './isthmus.ts'
import { inboundHttp, outboundHttp, startNginx } from './nginx.ts'

const domain = 'partners.bench.internal'
const host = guestHost('api', 'acme', domain)
const requestsPerSecond = 1_000_000

/** The client passes `Connection: close` on, and never resumes a TLS session. */
async function withClient(nginx: string, ground: Ground, behind: Pair): Promise<Pair> {
  const [port] = (await freePorts(1)) as [number]
  const { web } = ground.certificates
  const config = `upstream next { server 127.0.0.1:${behind.port}; keepalive 1024; keepalive_requests 1000000000; keepalive_timeout 3600s; }
  server {
    listen 127.0.0.1:${port} backlog=4096;
    location / {
      proxy_pass https://next; proxy_http_version 1.1; proxy_set_header Connection $http_connection; proxy_set_header Host ${host};
      proxy_ssl_certificate ${web.certPath}; proxy_ssl_certificate_key ${web.keyPath};
      proxy_ssl_protocols TLSv1.3; proxy_ssl_session_reuse off; proxy_ssl_server_name on; proxy_ssl_name ${host};
    }
  }`
  const client = await startNginx(nginx, 'load', join(ground.directory, `nginx-${port}`), config, port)
  await until('the guest is served', async () => (await call(port, '/small')).status === 200)
  return { ...behind, port, stop: async () => void (await Promise.all([client.stop(), behind.stop()])) }
}

export async function startIsthmusForGuest(build: Build, nginx: string, ground: Ground): Promise<Pair> {
  const { web, rootPath } = ground.certificates
  const mesh = await Mesh.start(build, ground, 'dc1')
  const [port] = (await freePorts(1)) as [number]
  await mesh.api('PUT', '/v1/config', { Kind: 'mesh', Guests: { Domain: domain } })
  const Callers = [{ Name: 'web', SubjectAltNames: [web.spiffeId] }]
  await mesh.api('PUT', `${guestsPath}/acme`, { CAs: [readFileSync(rootPath, 'utf8')], Callers })
  await mesh.serve('api', ground.backend.http, 'http', [{ Name: '*', Action: 'deny' }])
  await mesh.api('PUT', sharesPath, { Services: ['api'], Callers: ['web@acme'], Limits: { RequestsPerSecond: requestsPerSecond } })
  const sidecar = await mesh.proxy('measured', 'sidecar', '--for', 'api')
  await mesh.passes('api')
  const gateway = await mesh.proxy('measured', 'gateway', '--address', `127.0.0.1:${port}`)
  return withClient(nginx, ground, { ...pairOf(port, gateway, sidecar, 'gateway'), stop: () => mesh.stop() })
}

export async function startNginxForGuest(nginx: string, ground: Ground): Promise<Pair> {
  const [port, between] = (await freePorts(2)) as [number, number]
  const directory = join(ground.directory, `nginx-${port}`)
  const { api, rootPath } = ground.certificates
  const inbound = await startNginx(nginx, 'measured', join(directory, 'inbound'), inboundHttp(ground, between), between)
  const tls = `ssl_protocols TLSv1.3; ssl_session_tickets off; ssl_certificate ${api.certPath}; ssl_certificate_key ${api.keyPath};
    ssl_client_certificate ${rootPath}; ssl_verify_client on;`
  const admission = `limit_req zone=guests burst=${requestsPerSecond} nodelay; proxy_set_header X-Client $ssl_client_serial;
      proxy_set_header X-Forwarded-For $remote_addr; proxy_set_header X-Forwarded-Proto https;`
  const config = outboundHttp(ground, port, between)
    .replace(' backlog=4096;', ` ssl backlog=4096; ${tls}`)
    .replace('proxy_pass ', () => `${admission} proxy_pass `)
  const zone = `limit_req_zone $ssl_client_serial zone=guests:1m rate=${requestsPerSecond}r/s;`
  const gateway = await startNginx(nginx, 'measured', join(directory, 'gateway'), zone + config, port)
  return withClient(nginx, ground, pairOf(port, gateway, inbound, 'gateway'))
}
