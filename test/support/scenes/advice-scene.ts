// Two peered clusters with a guest, all in this process. West has api and files, which are called by ops, by web and job of east, and by
// billing of the guest acme. Commands name their agent only by a flag, so printed advice works only if it repeats that flag.
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { createServer, type RequestListener } from 'node:http'
import { get } from 'node:https'
import type { AddressInfo, Server } from 'node:net'
import { join } from 'node:path'
import type { Test } from 'tap'
import { startAgent, startGateway, startSidecar } from '../../../src/index.ts'
import { silentLogger } from '../../../src/lib/log.ts'
import { isthmus } from '../../cli/harness.ts'
import { advised } from './advised.ts'
import { freePorts } from '../free-ports.ts'
import { issue } from '../partner-pki.ts'
import { call, until } from '../processes.ts'
import { temporaryDirectory } from '../temporary-directory.ts'

const logger = silentLogger()
const directory = temporaryDirectory('advice')
export const env = { ISTHMUS_HTTP_ADDR: `unix://${join(directory, 'no-agent')}` }
let files = 0

export function file(content = ''): string {
  const path = join(directory, String((files += 1)))
  writeFileSync(path, content)
  return path
}

export async function listen(server: Server): Promise<number> {
  await once(server.listen(0, '127.0.0.1').unref(), 'listening')
  return (server.address() as AddressInfo).port
}

/** Runs a command line or a pipeline, in which words may be in single quotes. */
export async function shell(line: string, token = '') {
  let last = { code: 0, stdout: '', stderr: '' }
  for (const part of line.split(' | ')) {
    const words = part.match(/'[^']*'|\S+/g)!.map(each => each.replaceAll("'", ''))
    last = await isthmus(words.slice(1), { env: { ...env, ISTHMUS_HTTP_TOKEN: token }, stdin: last.stdout })
  }
  return { ...last, text: last.stdout + last.stderr }
}

export async function startCluster(t: Pick<Test, 'teardown'>, name: string, more: object = {}, token = '') {
  const [http, grpc_tls, server] = (await freePorts(3)) as [number, number, number]
  const flags = {
    datacenter: name,
    node_name: name,
    bind_addr: '127.0.0.1',
    secure: false,
    data_dir: join(directory, name),
    ports: { http, grpc_tls, server, dns: -1, grpc: -1 },
    ...more,
  }
  const agent = await startAgent({ env: {}, flags }, { logger })
  t.teardown(() => agent.close())
  const api = async (method: string, path: string, body?: object) => {
    const response = await fetch(`http://127.0.0.1:${http}/v1/${path}`, {
      method,
      headers: { 'x-consul-token': token },
      ...(body && { body: JSON.stringify(body) }),
    })
    if (!response.ok) throw new Error(`${path}: ${await response.text()}`)
    return JSON.parse((await response.text()) || 'null')
  }
  const register = async (Name: string, Port: number, Upstreams: object[] = [], rest: object = {}) =>
    api('PUT', 'agent/service/register', {
      Name,
      Port,
      Connect: { SidecarService: { Port: (await freePorts(1))[0], Proxy: { Upstreams } } },
      ...rest,
    })
  const proxy = async (proxyId: string, options: object = {}) => {
    const running = await (proxyId === 'gateway' ? startGateway : startSidecar)({
      proxyId,
      agent: { ...agent.address, token },
      logger,
      ...options,
    })
    t.teardown(() => running.close())
    await running.ready()
    return running
  }
  return {
    agent,
    http,
    server,
    token,
    api,
    register,
    proxy,
    write: (Kind: string, Name: string, rest: object) => api('PUT', 'config', { Kind, Name, ...rest }),
    run: async (line: string) => (await shell(`isthmus ${line} --http-addr 127.0.0.1:${http}`, token)).text,
  }
}

export type Cluster = Awaited<ReturnType<typeof startCluster>>

export async function startAdviceScene(t: Pick<Test, 'teardown'>, serve: RequestListener) {
  const [west, east] = [await startCluster(t, 'west'), await startCluster(t, 'east')]
  const [appPort, [gatewayPort]] = [await listen(createServer(serve)), await freePorts(1)]
  const peer = async () => {
    const { PeeringToken } = await west.api('POST', 'peering/token', { PeerName: 'east' })
    await east.api('POST', 'peering/establish', { PeerName: 'west', PeeringToken })
  }
  await peer()
  await west.api('PUT', 'agent/service/register', { Kind: 'mesh-gateway', Name: 'gateway', Address: '127.0.0.1', Port: gatewayPort })
  const gateway = await west.proxy('gateway')
  const services = ['api', 'files']
  for (const name of services) {
    await west.write('service-defaults', name, { Protocol: 'http' })
    await west.register(name, appPort, [], { Meta: { member: `${name}-0` } })
    await west.proxy(`${name}-sidecar-proxy`)
  }
  const billing = issue('billing')
  await west.run(`guest create acme --domain partners.example --caller billing=@${file(billing.cert)}`)
  await west.run('share api files --with web@east,job@east,billing@acme')
  const ports: Record<string, number> = {}
  for (const [name, cluster] of Object.entries({ web: east, job: east, ops: west })) {
    for (const each of services) ports[`${name}>${each}`] = (await freePorts(1))[0]!
    await cluster.register(
      name,
      appPort,
      services.map(each => ({
        DestinationName: each,
        DestinationPeer: cluster === east ? 'west' : '',
        LocalBindPort: ports[`${name}>${each}`],
      })),
    )
    await cluster.proxy(`${name}-sidecar-proxy`)
  }
  const presented = issue('gateway', { names: ['*.partners.example'] })
  const ca: string[] = [(await west.api('GET', 'connect/ca/roots')).Roots[0].RootCert, presented.cert]
  const guestCall = async (service: string, path = '/', { cert, key } = billing) => {
    const servername = `${service}--acme.partners.example`
    const [response] = await once(
      get({ host: '127.0.0.1', port: gatewayPort, servername, headers: { host: servername }, path, ca, cert, key, agent: false }),
      'response',
    )
    return { status: response.resume().statusCode }
  }
  /** Makes every call, and lists those that succeed, such as `web>api`. */
  const working = async () => {
    const calls = [
      ...Object.entries(ports).map(([name, port]) => [name, call(port, '/')] as const),
      ...services.map(each => [`billing>${each}`, guestCall(each)] as const),
    ]
    return (
      await Promise.all(
        calls.map(([name, made]) =>
          made.then(
            ({ status }) => (status === 200 ? [name] : []),
            () => [],
          ),
        ),
      )
    ).flat()
  }
  await until('all calls work', async () => (await working()).length === 8)
  return { west, east, appPort, gateway, ports, presented, peer, guestCall, working }
}

/** Runs the first command after `line`, with its placeholders filled in. */
export async function follow(text: string, line: RegExp, fill: Record<string, string> = {}, token = ''): Promise<void> {
  const command = `isthmus ${advised(text, line, fill)}`
  const result = await shell(command, token)
  if (result.code !== 0) throw new Error(`${command}: ${result.text}`)
}

/** Waits until `check` prints the line, or no longer does. */
export const checked = (at: Pick<Cluster, 'run'>, line: RegExp, is: boolean) =>
  until(
    `check prints ${line}: ${is}`,
    async () => {
      const text = await at.run('check')
      if (line.test(text) !== is) throw new Error(text)
      return text
    },
    undefined,
    600,
  )
