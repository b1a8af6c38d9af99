// Expose.Checks: the checks of an app that listens only on 127.0.0.1 name the service's address, and pass through its sidecar.
import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { Agent, createServer } from 'node:http'
import { connect, createServer as createHttp2Server } from 'node:http2'
import { connect as connectTcp } from 'node:net'
import t from 'tap'
import { freePorts } from '../support/free-ports.ts'
import { call, ClusterProcess, until } from '../support/processes.ts'
import { skip, startEnvoy } from './envoy.ts'

const host = '127.0.0.3'
const grpcServing = Buffer.from([0, 0, 0, 0, 2, 8, 1])

for (const isEnvoy of [false, true]) {
  t.test(
    isEnvoy ? 'an Envoy at a server, by its registration' : 'a sidecar at a client agent, by service-defaults',
    { skip: isEnvoy && skip },
    async t => {
      const [httpPort, grpcPort, grpc, ...exposed] = (await freePorts(5)) as [number, number, number, number, number]
      const ports = { grpc, expose_min_port: exposed[0], expose_max_port: exposed[1] }
      const encrypt = randomBytes(32).toString('base64')
      const server = await ClusterProcess.startInsecure('dc1', { server: true, encrypt }, isEnvoy ? ports : {})
      t.teardown(() => server.stop())
      const joining = {
        server: false,
        encrypt,
        node_name: 'host',
        bind_addr: '127.0.0.2',
        retry_join: [`127.0.0.1:${server.ports.server}`],
      }
      const cluster = isEnvoy ? server : await ClusterProcess.startInsecure('dc1', joining, ports)
      t.teardown(() => cluster.stop())
      let isSick = false
      createServer(({ url }, response) => response.writeHead(url === '/health?key=secret' && !isSick ? 200 : 500).end())
        .listen(httpPort, '127.0.0.1')
        .unref()
      createHttp2Server((request, response) => {
        request.resume()
        response.setHeader('content-type', 'application/grpc')
        response.addTrailers({ 'grpc-status': isSick ? '14' : '0' })
        response.end(grpcServing)
      })
        .listen(grpcPort, '127.0.0.1')
        .unref()
      const Checks = [
        { CheckID: 'grpc', GRPC: `${host}:${grpcPort}/api`, Interval: '1s' },
        { CheckID: 'http', HTTP: `http://${host}:${httpPort}/health?key=secret`, Interval: '1s' },
      ]
      const expose = async (isOn: boolean) => {
        const Connect = { SidecarService: { Proxy: { Expose: { Checks: isOn && isEnvoy } } } }
        await cluster.api('PUT', '/v1/agent/service/register', { Name: 'api', Address: host, Port: httpPort, Checks, Connect })
        await server.api('PUT', '/v1/config', { Kind: 'service-defaults', Name: 'api', Expose: { Checks: isOn && !isEnvoy } })
      }
      const checks = async () => (await server.api('GET', '/v1/health/checks/api')).json as any[]
      const become = (status: string) =>
        until(`both are ${status}`, async () => (await checks()).filter(each => each.Status === status).length === 2)
      await expose(true)
      if (isEnvoy) await startEnvoy(t, { cluster, grpcPort: grpc }, 'api-sidecar-proxy')
      else await cluster.proxy('api', 'sidecar', '--for', 'api')
      await become('passing')
      await expose(true)
      t.same(
        (await checks()).map(each => each.ExposedPort),
        exposed,
        'they keep their ports',
      )
      t.notMatch(JSON.stringify((await checks()).map(each => each.Definition)), 'secret')
      for (const port of exposed) t.equal((await call(port, '/other', { host })).status, 404)
      const session = connect(`http://${host}:${exposed[0]}`)
      t.match((await once(session.request({ ':path': '/other' }), 'response'))[0], { ':status': 404 })
      // Resets and a broken frame must not end the sidecar, which the checks below would show.
      for (const method of ['HEAD', 'GET', 'POST']) {
        const open = () => session.request({ ':method': method, ':path': '/grpc.health.v1.Health/Check' }).on('error', () => {})
        open().close(8)
        t.match((await once(open().resume().end(), 'response'))[0], { ':status': 200 }, method)
      }
      session.destroy()
      const broken = connectTcp(exposed[0], host).on('error', () => {})
      await new Promise(resolve => broken.end('PRI * HTTP/2.0\r\n\r\nSM\r\n\r\nnot a frame').resume().once('close', resolve))
      await t.rejects(call(exposed[1], '/health', { host, agent: new Agent({ localAddress: '127.0.0.9' }) }), 'other addresses are refused')
      isSick = true
      await become('critical')
      await cluster.restartAgent()
      isSick = false
      await become('passing')
      await expose(false)
      await become('critical')
      t.match(await checks(), [{ ExposedPort: 0 }, { ExposedPort: 0 }])
    },
  )
}
