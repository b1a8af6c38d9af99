/** A pair of HAProxy processes: one thread, server connections shared by all callers (`http-reuse always`), mTLS in both directions. */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { freePorts } from '../../../test/support/free-ports.ts'
import type { Running } from '../../../test/support/processes.ts'
import { startOn, type Core } from '../../machine/programs.ts'
import { listening } from '../listening.ts'
import { pairOf, type Ground, type Pair } from '../pair.ts'
import type { Records } from '../records.ts'

/** What it knows of the members of Consul's default log, as JSON. */
const logged = {
  start_time: 'tr',
  method: 'HM',
  path: 'HU',
  protocol: 'HV',
  response_code: 'ST',
  upstream_service_time: 'Tr',
  duration: 'Ta',
  bytes_received: 'U',
  bytes_sent: 'B',
  response_flags: 'ts',
  upstream_cluster: 'b',
  upstream_host: 'si',
  upstream_port: 'sp',
  local_address: 'fi',
  local_port: 'fp',
  remote_address: 'ci',
  remote_port: 'cp',
  headers: 'hr',
  server_name: '[ssl_fc_sni]',
}
const logFormat = JSON.stringify(Object.fromEntries(Object.entries(logged).map(([name, variable]) => [name, `%${variable}`])))
const captures = ['host', 'user-agent', 'x-forwarded-for'].map(name => `  http-request capture req.hdr(${name}) len 128\n`).join('')

/** With `records`, each request is logged to stdout, which is a file. */
export async function startHaproxy(
  haproxy: string,
  core: Core,
  path: string,
  mode: 'http' | 'tcp',
  text: string,
  port: number,
  records?: Records,
): Promise<Running> {
  const head = `
global
  nbthread 1
  maxconn 4096
  tune.ssl.default-dh-param 2048
defaults
  mode ${mode}
  timeout connect 5s
  timeout client 1h
  timeout server 1h
  ${mode === 'http' ? 'timeout http-keep-alive 1h\n  http-reuse always' : ''}
`
  const logs = `$&  log stdout len 4096 format raw local0\n  log-format '${logFormat}'\n${captures}`
  writeFileSync(path, `${head}${records ? text.replace(/^frontend .*\n/, logs) : text}\n`)
  const output = records?.logOf('haproxy') ?? '/dev/null'
  const running = startOn(core, '/bin/sh', ['-c', 'exec "$0" -db -f "$1" >>"$2"', haproxy, path, output])
  await listening(running, port)
  return running
}

export async function startHaproxyPair(haproxy: string, ground: Ground): Promise<Pair> {
  const [port, between] = (await freePorts(2)) as [number, number]
  const { web, api, rootPath } = ground.certificates
  const path = (name: string) => join(ground.directory, `haproxy-${port}-${name}.cfg`)
  const inbound = await startHaproxy(
    haproxy,
    'measured',
    path('inbound'),
    'http',
    `frontend mesh
  bind 127.0.0.1:${between} backlog 4096 ssl crt ${api.bothPath} ca-file ${rootPath} verify required
  default_backend app
backend app
  server app 127.0.0.1:${ground.backend.http}`,
    between,
    ground.production,
  )
  const outbound = await startHaproxy(
    haproxy,
    'measured',
    path('outbound'),
    'http',
    `frontend caller
  bind 127.0.0.1:${port} backlog 4096
  default_backend mesh
backend mesh
  server api 127.0.0.1:${between} ssl crt ${web.bothPath} ca-file ${rootPath} verify required verifyhost ${api.dnsName} sni str(${api.dnsName})`,
    port,
    ground.production,
  )
  return pairOf(port, outbound, inbound)
}
