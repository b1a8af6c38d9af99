// ready() of an embedded proxy settles: it resolves when calls succeed, and else rejects with what hinders them. The proxy goes on trying.
import { createServer, type Server } from 'node:net'
import t, { type Test } from 'tap'
import { silentLogger, startAgent, startGateway, startSidecar, type SidecarOptions } from '../src/index.ts'
import { freePorts } from './support/free-ports.ts'
import { temporaryDirectory } from './support/temporary-directory.ts'
import { within } from './support/until.ts'

const logger = silentLogger()
const admin = { host: '127.0.0.1', port: 0 }

async function occupy(t: Test, port = 0): Promise<Server> {
  const server = createServer(socket => socket.resume())
  await new Promise<void>(resolve => server.listen(port, '127.0.0.1', resolve))
  t.teardown(() => server.close())
  return server
}

const release = (server: Server) => new Promise(resolve => server.close(resolve))
const portOf = (server: Server) => (server.address() as { port: number }).port

async function scene(t: Test) {
  const flags = { node_name: 'alpha', ports: { http: 0, dns: -1, grpc: -1, grpc_tls: 0 } }
  const agent = await startAgent({ dev: true, env: {}, flags }, { logger })
  t.teardown(() => agent.close())
  const app = portOf(await occupy(t))
  const [publicPort, upstreamPort] = (await freePorts(2)) as [number, number]
  return {
    publicPort,
    upstreamPort,
    register: (body: object) => fetch(`${agent.httpUrl}/v1/agent/service/register`, { method: 'PUT', body: JSON.stringify(body) }),
    web: {
      Name: 'web',
      Port: app,
      Connect: {
        SidecarService: {
          Address: '127.0.0.1',
          Port: publicPort,
          Proxy: { Upstreams: [{ DestinationName: 'api', LocalBindPort: upstreamPort }] },
        },
      },
    },
    sidecar: async (options: Partial<SidecarOptions> = {}) => {
      const sidecar = await startSidecar({ proxyId: 'web-sidecar-proxy', agent: { url: agent.httpUrl }, admin, logger, ...options })
      t.teardown(() => sidecar.close())
      return sidecar
    },
    gateway: async () => {
      const gateway = await startGateway({ proxyId: 'mesh-gateway', agent: { url: agent.httpUrl }, admin, logger })
      t.teardown(() => gateway.close())
      return gateway
    },
    agent,
  }
}

const readyText = async (proxy: { admin?: { port: number } | undefined }) =>
  (await fetch(`http://127.0.0.1:${proxy.admin!.port}/ready`)).text()

t.test('a proxy that is not registered is named, and is ready once it is', async t => {
  const { register, web, sidecar, gateway, publicPort } = await scene(t)
  const proxies = [await sidecar(), await gateway()]
  for (const [index, id] of ['web-sidecar-proxy', 'mesh-gateway'].entries()) {
    const message = `${id} is not registered with the agent: register it`
    await t.rejects(within('a rejection', proxies[index]!.ready()), { name: 'MeshError', code: 'not-found', message })
    t.equal(await readyText(proxies[index]!), `NOT READY: ${message}\n`)
  }
  await register(web)
  await register({ Kind: 'mesh-gateway', Name: 'mesh-gateway', Address: '127.0.0.1', Port: (await freePorts(1))[0] })
  await Promise.all(proxies.map(each => within('readiness', each.ready())))
  t.equal((proxies[0] as { port(name: string): number }).port('public'), publicPort)
})

t.test('a port that is taken is named, and the proxy is ready once it is free', async t => {
  const { register, web, sidecar, gateway, publicPort, upstreamPort } = await scene(t)
  await register(web)
  const [gatewayPort] = (await freePorts(1)) as [number]
  await register({ Kind: 'mesh-gateway', Name: 'mesh-gateway', Address: '127.0.0.1', Port: gatewayPort })
  const cases = [
    { port: publicPort, purpose: 'public', start: sidecar },
    { port: upstreamPort, purpose: 'upstream api', start: sidecar },
    { port: gatewayPort, purpose: 'gateway lan', start: gateway },
  ]
  for (const { port, purpose, start } of cases) {
    const holder = await occupy(t, port)
    const proxy = await start()
    const message = `cannot listen on 127.0.0.1:${port} for ${purpose} (EADDRINUSE): free the address or register another one`
    await t.rejects(within('a rejection', proxy.ready()), { name: 'MeshError', code: 'unavailable', message })
    t.equal(await readyText(proxy), `NOT READY: ${message}\n`)
    await release(holder)
    await within('readiness', proxy.ready())
    t.equal(await readyText(proxy), 'LIVE\n')
    await proxy.close()
  }
})

t.test('a proxy that is registered as another kind is refused', async t => {
  const { register, sidecar } = await scene(t)
  await register({ Kind: 'mesh-gateway', Name: 'mesh-gateway', Address: '127.0.0.1', Port: (await freePorts(1))[0] })
  const proxy = await sidecar({ proxyId: 'mesh-gateway' })
  await t.rejects(within('a rejection', proxy.ready()), { name: 'MeshError', code: 'invalid', message: /^mesh-gateway is no sidecar: / })
})

t.test('without an agent it serves from the cache, or names the address', async t => {
  const { register, web, sidecar, agent } = await scene(t)
  const cacheDir = temporaryDirectory('ready')
  await register(web)
  const first = await sidecar({ cacheDir })
  await first.ready()
  await first.close()
  await agent.close()
  const silent = `http://127.0.0.1:${portOf(await occupy(t))}`
  for (const url of [agent.httpUrl, silent]) {
    const cached = await sidecar({ cacheDir, agent: { url } })
    await within('readiness', cached.ready())
    await cached.close()
    const bare = await sidecar({ agent: { url } })
    const message = new RegExp(`^no snapshot from the agent at ${url} \\(.+\\): start it, or correct the address$`)
    await t.rejects(within('a rejection', bare.ready()), { name: 'MeshError', code: 'unavailable', message })
    await bare.close()
  }
})
