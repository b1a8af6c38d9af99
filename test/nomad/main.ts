/**
 * The scenario of nomad.test.ts, in namespaces without a route out. East has a server and a client agent with ACLs, and Nomad uses the client agent.
 * West is a peer with the proxies of isthmus. Prints one line for each result.
 */
import { execFileSync } from 'node:child_process'
import { randomBytes } from 'node:crypto'
import { mkdirSync, readFileSync, symlinkSync, writeFileSync } from 'node:fs'
import { resolve } from 'node:path'
import { Network } from '../servers/network.ts'
import { call, cliPath, ClusterProcess, start, until, type Running } from '../support/processes.ts'

const [nomadBin, envoyBin, cniPath] = process.argv.slice(2) as [string, string, string]
const [address, serverAddress] = new Network().own
// Nomad and the CNI plugins write there.
for (const path of ['/run', '/var/lib', '/sys/fs/cgroup']) execFileSync('mount', ['-t', 'tmpfs', 'tmpfs', path])
process.env['TMPDIR'] = '/run'
const app = resolve('test/nomad/app.mjs')
const patienceMs = 90_000
const logged: Running[] = []

async function api({ ports }: ClusterProcess, method: string, path: string, body?: object): Promise<any> {
  const { status, text, json } = await call(ports.http, `/v1/${path}`, { method, body, headers: { 'x-consul-token': 'root' } })
  if (status !== 200) throw new Error(`${method} ${path}: ${status} ${text}`)
  return json
}
const write = (at: ClusterProcess, Kind: string, Name: string, members: object) => api(at, 'PUT', 'config', { Kind, Name, ...members })
const allow = (at: ClusterProcess, name: string, ...sources: object[]) =>
  write(at, 'service-intentions', name, { Sources: sources.map(each => ({ Action: 'allow', ...each })) })

async function show(what: string, port: number, path: string, wanted = 200, host = address): Promise<void> {
  const probe = async () => {
    const { status, text } = await call(port, path, { host, timeoutMs: 5000 })
    if (status !== wanted) throw new Error(`${status} ${text}`)
    return text
  }
  console.log(`${what}: ${wanted} ${await until(what, probe, patienceMs, 250)}`)
}

function startNomad(agent: ClusterProcess, token: string): Running {
  mkdirSync('/run/bin')
  symlinkSync(cliPath, '/run/bin/consul')
  symlinkSync(process.execPath, '/run/bin/node')
  writeFileSync(
    '/run/nomad.hcl',
    `data_dir = "/run/nomad"
    bind_addr = "${address}"
    log_level = "trace"
    log_file = "/run/nomad.log"
    disable_update_check = true
    server { enabled = true, bootstrap_expect = 1 }
    client {
      enabled = true
      network_interface = "hosts"
      cni_path = "${cniPath}"
      cpu_total_compute = 4000
      options = { "fingerprint.denylist" = "env_aws,env_gce,env_azure,env_digitalocean", "driver.allowlist" = "raw_exec" }
    }
    plugin "raw_exec" { config { enabled = true, no_cgroups = true } }
    consul { address = "127.0.0.1:${agent.ports.http}", grpc_address = "127.0.0.1:8502", token = "${token}" }`,
  )
  return start('env', ['-i', 'PATH=/run/bin:/usr/sbin:/usr/bin:/sbin:/bin', 'TMPDIR=/run', nomadBin, 'agent', '-config', '/run/nomad.hcl'])
}
const nomad = (...args: string[]) => execFileSync(nomadBin, args, { env: { NOMAD_ADDR: `http://${address}:4646` } })

async function startWest(east: ClusterProcess): Promise<ClusterProcess> {
  const west = await ClusterProcess.startInsecure('west', { bind_addr: serverAddress })
  const { PeeringToken } = await api(west, 'POST', 'peering/token', { PeerName: 'east' })
  await api(east, 'POST', 'peering/establish', { PeerName: 'west', PeeringToken })
  await write(west, 'proxy-defaults', 'global', { Config: { protocol: 'http' } })
  await write(west, 'exported-services', 'default', { Services: [{ Name: 'api', Consumers: [{ Peer: 'east' }] }] })
  await allow(west, 'api', { Name: 'web', Peer: 'east' })
  const Upstreams = [{ DestinationName: 'web', DestinationPeer: 'east', LocalBindPort: 6000 }]
  await api(west, 'PUT', 'agent/service/register', { Name: 'api', Port: 9000, Connect: { SidecarService: { Proxy: { Upstreams } } } })
  start(process.execPath, [app, 'api', '127.0.0.1', '9000'])
  await west.proxy('gateway', 'gateway', '--address', `${serverAddress}:8443`)
  await west.proxy('api', 'sidecar', '--for', 'api')
  return west
}

async function run(): Promise<void> {
  const encrypt = randomBytes(32).toString('base64')
  const acl = { enabled: true, default_policy: 'deny', tokens: { initial_management: 'root', agent: 'root' } }
  const server = await ClusterProcess.startInsecure('east', { server: true, encrypt, acl, bind_addr: serverAddress })
  const joining = { server: false, encrypt, retry_join: [`${serverAddress}:${server.ports.server}`], acl: { tokens: { agent: 'root' } } }
  const east = await ClusterProcess.startInsecure(
    'east',
    { ...joining, node_name: 'worker', bind_addr: address },
    { grpc: 8502, grpc_tls: -1 },
  )
  logged.push(
    east.agent,
    startNomad(east, (await api(east, 'PUT', 'acl/token', { TemplatedPolicies: [{ TemplateName: 'builtin/nomad-server' }] })).SecretID),
  )
  const tokens = (await api(east, 'GET', 'acl/tokens')).length

  const west = await startWest(east)
  await write(east, 'proxy-defaults', 'global', { Config: { protocol: 'http' }, MeshGateway: { Mode: 'local' } })
  await write(east, 'service-resolver', 'api-west', { Redirect: { Service: 'api', Peer: 'west' } })
  await write(east, 'exported-services', 'default', { Services: [{ Name: 'web', Consumers: [{ Peer: 'west' }] }] })
  await allow(east, 'web', { Name: 'api', Peer: 'west' }, { Name: 'ingress' })
  await allow(east, 'db', { Name: 'web' })
  await api(server, 'PUT', 'agent/service/register', { Name: 'db', Port: 9001 })
  start(process.execPath, [app, 'db', serverAddress, '9001'])

  await until('Nomad has a node', async () => (await call(4646, '/v1/nodes', { host: address })).text.includes('"ready"'), patienceMs, 250)
  nomad('job', 'run', '-detach', `-var=envoy=${envoyBin}`, `-var=node=${process.execPath}`, `-var=app=${app}`, 'test/nomad/job.hcl')
  await show('web calls api@west', 8000, '/call/5000')
  await show('web calls db through the terminating gateway', 8000, '/call/5001')
  await show('api calls web@east through the mesh gateway', 9000, '/call/6000', 200, '127.0.0.1')
  await show('a client calls web through the ingress gateway', 8000, '/')
  await allow(west, 'api', { Name: 'web', Peer: 'east', Action: 'deny' })
  await show('after a deny in west', 8000, '/call/5000', 403)

  // At each sync Nomad compares what it reads with what it wrote, and registers the service again if they differ.
  nomad('job', 'scale', '-detach', 'shop', 'egress', '0')
  await until(
    'Nomad has synced',
    async () => /sync complete.* deregistered_services=1/.test(readFileSync('/run/nomad.log', 'utf8')),
    patienceMs,
    250,
  )
  const log = readFileSync('/run/nomad.log', 'utf8')
  console.log(`services that Nomad found changed: ${log.match(/registrations different.*/g)?.join() ?? 0}`)
  nomad('job', 'stop', '-detach', 'shop')
  const isClean = async () =>
    !JSON.stringify(await api(east, 'GET', 'catalog/node/worker')).includes('_nomad-task') &&
    (await api(east, 'GET', 'acl/tokens')).length === tokens
  await until('the job is gone', isClean, patienceMs, 250)
  console.log('the stopped job leaves no service and no token')
}

await run().catch((error: unknown) => {
  console.log(String(error))
  for (const each of logged)
    console.error(
      each
        .log()
        .replace(/.*\[(?:TRACE|DEBUG)\].*\n/g, '')
        .slice(-6000),
    )
})
process.exit()
