/**
 * A mesh for tests of the CA. The secure cluster west has a server, a gateway, a host with a client agent, and the enrolled service api. East dials
 * it, and its service web calls api.
 */
import { readFileSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { join } from 'node:path'
import type { Test } from 'tap'
import { isDeep } from '../deep.ts'
import { freePorts } from '../free-ports.ts'
import { call, cliPath, ClusterProcess, runWords, start, until, type Running } from '../processes.ts'
import { SteadyTraffic } from '../steady-traffic.ts'
import { temporaryDirectory } from '../temporary-directory.ts'
import { registerWeb } from './two-clusters.ts'

export const patienceMs = 180_000

export interface Root {
  ID: string
  RootCert: string
  Active: boolean
  IntermediateCerts: string[] | null
}

/** `hcl` is added to the configuration of west's server. */
export async function startCaMesh(t: Test, hcl: (directory: string) => string = () => '') {
  const directory = temporaryDirectory('ca')
  const [https, grpc_tls, server, hostPort, gateway, upstream] = (await freePorts(6)) as [number, number, number, number, number, number]
  const started: Running[] = []
  t.teardown(() => Promise.all(started.map(each => each.stop('SIGKILL'))))
  const file = (name: string, text?: string) => (text !== undefined && writeFileSync(join(directory, name), text), join(directory, name))
  const serverEnv = { HOME: file('server'), ISTHMUS_HTTP_ADDR: `https://127.0.0.1:${https}` }
  const begin = (host: string, words: string) => {
    const env = host === 'server' ? serverEnv : { HOME: file(host) }
    started.push(start(process.execPath, [cliPath, ...words.split(' ')], env))
    return started.at(-1)!
  }
  const isthmus = (words: string) => runWords(words, serverEnv)
  const outputOf = async (words: string) => (await isthmus(words)).output
  const token = async (words: string) => /^eyJ.*/m.exec((await isthmus(words)).output)![0]
  const eventually = (what: string, holds: () => Promise<unknown>) => until(what, async () => Boolean(await holds()), patienceMs, 250)

  const config = { secure: true, bind_addr: '127.0.0.1', data_dir: file('data'), ports: { https, grpc_tls, server, dns: -1 } }
  const files = `--config-file ${file('agent.json', JSON.stringify(config))} --config-file ${file('more.hcl', `datacenter = "west"\n${hcl(directory)}`)}`
  // The delay keeps requests of `load` in flight at all times, without occupying a processor.
  const app = createServer((_, response) => setTimeout(() => response.end('api'), isDeep ? 40 : 120)).listen(0, '127.0.0.1')
  t.teardown(() => app.close().closeAllConnections())
  const commands = {
    server: () => `agent ${files}`,
    host: () =>
      `agent --bind 127.0.0.1 --node host --data-dir ${file('host-data')} --join @${file('join')} --http-port ${hostPort} --dns-port -1`,
    api: () => `sidecar --join ${file('enrol')} --as api --node api--1 --port ${(app.address() as AddressInfo).port} --protocol http`,
  }
  const running = {} as Record<keyof typeof commands, Running>
  const launch = (name: keyof typeof commands) => void (running[name] = begin(name, commands[name]()))

  launch('server')
  await eventually('the server runs', async () => running.server.child.exitCode !== null || (await isthmus('members')).code === 0)
  if (running.server.child.exitCode !== null) throw new Error(running.server.log())
  file('join', await token('join-token create'))
  file('enrol', await token('join-token create --service api'))
  launch('host')
  launch('api')
  begin('server', `gateway --address 127.0.0.1:${gateway}`)
  const east = await ClusterProcess.startInsecure('east')
  t.teardown(() => east.stop())
  await east.api('POST', '/v1/peering/establish', { PeerName: 'west', PeeringToken: await token('peering generate-token --name east') })
  await eventually('api runs', async () => running.api.child.exitCode !== null || running.api.log().includes('is running'))
  if (running.api.child.exitCode !== null) throw new Error(running.api.log())
  await isthmus('share api --with web@east')
  await registerWeb(east, [{ DestinationName: 'api', DestinationPeer: 'west', LocalBindPort: upstream }])
  await east.proxy('web', 'sidecar', '--for', 'web')

  /** The host relays this to a server. */
  const roots = async () => (await call(hostPort, '/v1/connect/ca/roots')).json as { ActiveRootID: string; Roots: Root[] }
  const isPeered = async () => ((await east.api('GET', '/v1/peering/west')).json as { State: string }).State === 'ACTIVE'
  const peerCalls = async () => {
    await eventually('the peering is active', isPeered)
    await eventually('web calls api', async () => (await call(upstream, '/')).status === 200)
  }
  const works = async () => {
    await eventually('the host is connected', async () => (await roots()).ActiveRootID)
    await peerCalls()
  }
  await works()
  return {
    east,
    hostPort,
    running,
    file,
    isthmus,
    outputOf,
    launch,
    roots,
    works,
    peerCalls,
    eventually,
    /** Restarts these processes, so that every connection of theirs is new. */
    async restart(...names: (keyof typeof commands)[]) {
      await Promise.all(names.map(name => running[name].stop()))
      for (const name of names) launch(name)
    },
    load: () => new SteadyTraffic(upstream, { keepAlive: 1, fresh: 1 }),
    /** Requests a leaf with its chain. */
    async leaf(service: string) {
      const headers = { 'x-consul-token': readFileSync(file('data/management-token'), 'utf8').trim() }
      return ((await call(hostPort, `/v1/agent/connect/ca/leaf/${service}`, { headers })).json as { CertPEM: string }).CertPEM
    },
  }
}
