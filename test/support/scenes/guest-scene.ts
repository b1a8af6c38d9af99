// A cluster of real processes that guests call: a mesh gateway, and sidecars for api (http), rpc (grpc) and db (tcp). The apps run in the test.
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { createServer, type IncomingHttpHeaders } from 'node:http'
import { connect as connectHttp2, createServer as createHttp2Server } from 'node:http2'
import { request, type Agent } from 'node:https'
import { createServer as createTcpServer, type AddressInfo, type Socket } from 'node:net'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import { connect as connectTls, type ConnectionOptions } from 'node:tls'
import type { Test } from 'tap'
import { freePorts } from '../free-ports.ts'
import type { Issued } from '../partner-pki.ts'
import { ClusterProcess, until } from '../processes.ts'
import { startRelay } from '../network/relay.ts'
import { temporaryDirectory } from '../temporary-directory.ts'

export const domain = 'partners.west.example'

export interface GuestResponse {
  status: number
  body: string
  headers: IncomingHttpHeaders
}

export interface CallOptions {
  path?: string
  method?: string
  headers?: Record<string, string>
  agent?: Agent
  ca?: string
  port?: number
}

interface OwnPorts {
  /** Apps of the test, which replace those of the same name. */
  apps?: Record<string, number>
  agent?: object
}

export type GuestScene = Awaited<ReturnType<typeof startGuestScene>>

/**
 * The apps return the request's headers as JSON. `/hold` begins a response and `/stall` sends nothing; `release` ends both. `/echo` upgrades
 * to an echo.
 */
export async function startGuestScene(gatewayFlags: string[] = [], config: Record<string, unknown> = {}, ports: OwnPorts = {}) {
  const held: { end(last: string): unknown }[] = []
  const serve = (incoming: { url?: string | undefined; headers: object }, response: any) => {
    if (incoming.url?.startsWith('/redirect?')) response.setHeader('location', incoming.url.slice('/redirect?'.length))
    if (incoming.url === '/hold') response.write('begun')
    else if (incoming.url !== '/stall') return void response.end(JSON.stringify(incoming.headers))
    held.push(response)
  }
  const api = createServer(serve).on('upgrade', (_incoming, socket: Socket) => {
    socket.on('error', () => {}).write('HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n')
    socket.pipe(socket)
  })
  const apps = { api: ['http', api], rpc: ['grpc', createHttp2Server(serve)], db: ['tcp', createTcpServer()] } as const
  const directory = temporaryDirectory('guests')
  const west = await ClusterProcess.startInsecure('west', config, ports.agent)
  const [port] = (await freePorts(1)) as [number]
  const startGateway = () => west.proxy('gateway', 'gateway', '--address', `127.0.0.1:${port}`, '--drain-time', '0', ...gatewayFlags)
  const [gateway] = await Promise.all([
    startGateway(),
    ...Object.entries(apps).map(async ([name, [protocol, app]]) => {
      await once(app.listen(0, '127.0.0.1').unref(), 'listening')
      const appPort = String(ports.apps?.[name] ?? (app.address() as AddressInfo).port)
      await west.proxy(name, 'sidecar', '--as', name, '--port', appPort, '--protocol', protocol, '--drain-time', '0')
    }),
  ])
  await until('all proxies are healthy', async () => ((await west.api('GET', '/v1/health/state/critical')).json as unknown[]).length === 0)
  const roots = (await west.api('GET', '/v1/connect/ca/roots?pem=true')).text
  let files = 0

  /** `label` is the first label of the host name, such as `api--acme`. */
  const tlsOptions = (label: string, as: Issued | undefined, ca = roots): ConnectionOptions => ({
    host: '127.0.0.1',
    port,
    servername: `${label}.${domain}`,
    ca,
    ...(as && { cert: as.cert, key: as.key }),
  })
  const begin = async (label: string, as: Issued | undefined, { ca, headers, ...options }: CallOptions = {}) => {
    const sent = request({
      ...tlsOptions(label, as, ca),
      agent: false,
      ...options,
      headers: { host: `${label}.${domain}:${port}`, ...headers },
    })
    return (await once(sent.on('error', () => {}).end(), 'response'))[0]
  }
  const cli = (words: string) => west.cli(...words.split(' '))

  return {
    west,
    gateway,
    port,
    roots,
    tlsOptions,
    cli,
    startGateway,
    /** Starts one more mesh gateway, which reaches the agent through a relay. It is deregistered when the test `t` ends. */
    async addGateway(t: Pick<Test, 'teardown'>, name: string) {
      const [relay, [port]] = [await startRelay(t, west.ports.http), (await freePorts(1)) as [number]]
      const flags = ['--address', `127.0.0.1:${port}`, '--drain-time', '0', '--http-addr', `127.0.0.1:${relay.port}`]
      const running = await west.proxy(name, 'gateway', '--name', name, ...flags)
      t.teardown(async () => {
        await running.stop('SIGKILL')
        await west.api('PUT', `/v1/agent/service/deregister/${name}`)
      })
      return { port, relay }
    },
    must: async (words: string) => {
      const result = await cli(words)
      if (result.code !== 0) throw new Error(`${words}: ${result.stderr}`)
      return result
    },
    /** Returns the path of a new file. */
    file: (content: string | Buffer): string => {
      const path = join(directory, `${(files += 1)}.pem`)
      writeFileSync(path, content)
      return path
    },
    call: async (label: string, as: Issued | undefined, options?: CallOptions): Promise<GuestResponse> => {
      const response = await begin(label, as, options)
      return { status: response.statusCode, headers: response.headers, body: await text(response) }
    },
    /** Resolves once the response has begun. `ended` then resolves with its body, or with `cut`. */
    hold: async (label: string, as: Issued, options?: CallOptions): Promise<{ ended: Promise<string> }> => {
      const response = await begin(label, as, { ...options, path: '/hold' })
      if (response.statusCode !== 200) throw new Error(`status ${response.statusCode}: ${await text(response)}`)
      return { ended: text(response).catch(() => 'cut') }
    },
    held,
    release: () => held.splice(0).forEach(each => each.end(' and ended')),
    http2(label: string, as: Issued | undefined, at = port) {
      const createConnection = () => connectTls({ ...tlsOptions(label, as), port: at, ALPNProtocols: ['h2'] })
      return connectHttp2(`https://${label}.${domain}:${at}`, { createConnection }).on('error', () => {})
    },
    async stop() {
      await west.stop()
      api.closeAllConnections()
    },
  }
}
