/**
 * A large body whose reader is slow, through a pair of sidecars in processes of their own: neither holds more than its windows, both
 * ways, and every byte arrives. 64 MiB, and 1 GiB under ISTHMUS_DEEP=1. Reads a process's memory where Linux shows it.
 */
import { createServer, request as requestHttp, type IncomingMessage } from 'node:http'
import type { AddressInfo } from 'node:net'
import t from 'tap'
import { names } from '../../src/mesh/snapshot/snapshot.ts'
import { AgentStandIn } from '../support/agent-stand-in.ts'
import { Mint } from '../support/mint.ts'
import {
  apiId,
  apiSni,
  eastDomain,
  endpointAt,
  sidecarSelf,
  source,
  upstreamOf,
  westDomain,
  westResources,
} from '../support/scenes/proxy-scene.ts'
import { spawnSidecar } from '../support/sidecar-process.ts'
import { mebibyte, readSlowly, skip } from './slow-reader-cases.ts'

const bodyBytes = (process.env['ISTHMUS_DEEP'] === '1' ? 1024 : 64) * mebibyte
t.setTimeout(600_000)

t.test('a slow reader of a large body', { skip }, async t => {
  const mint = new Mint()
  const [eastRoot, westRoot] = await Promise.all([mint.root(eastDomain), mint.root(westDomain)])
  const [east, west] = [new AgentStandIn(mint, eastRoot), new AgentStandIn(mint, westRoot)]
  await Promise.all([east.start(), west.start()])
  t.teardown(() => Promise.all([east.stop(), west.stop()]))
  const app = createServer()
  await new Promise<void>(resolve => app.listen(0, '127.0.0.1', resolve))
  t.teardown(() => {
    app.close()
    app.closeAllConnections()
  })
  const self = sidecarSelf('west', 'api', 'http', (app.address() as AddressInfo).port, { localRequestTimeoutMs: 0 })
  west.tell(self.proxyId, westResources(self, { eastRoot, westRoot }, [source('web', 'allow', 'partner-east')]))
  const api = await spawnSidecar(self.proxyId, west.url, ['public'])
  t.teardown(() => api.stop())
  east.tell('web-sidecar-proxy', [
    ['self', 'web-sidecar-proxy', sidecarSelf('east', 'web', 'tcp', 1)],
    ['roots', names.localRoots, { trustDomain: eastDomain, peer: '', exportedPartition: '', pems: [eastRoot.certPem] }],
    ['roots', 'west', { trustDomain: westDomain, peer: 'west', exportedPartition: '', pems: [westRoot.certPem] }],
    ['intentions', 'web', { sources: [] }],
    ['upstream', 'api?peer=west', upstreamOf('api', 'http', apiSni, apiId)],
    ['endpoints', 'api-endpoints', { endpoints: [endpointAt(api.ports['public']!)] }],
  ])
  const web = await spawnSidecar('web-sidecar-proxy', east.url, ['api?peer=west'])
  t.teardown(() => web.stop())
  const port = web.ports['api?peer=west']!
  const ask = (method: string): [ReturnType<typeof requestHttp>, Promise<IncomingMessage>] => {
    const request = requestHttp({ port, host: '127.0.0.1', path: '/', method, agent: false })
    return [
      request,
      new Promise((resolve, reject) => {
        request.once('response', resolve)
        request.once('error', reject)
      }),
    ]
  }
  await readSlowly(t, { bodyBytes, app, memory: () => [api.memory(), web.memory()], ask })
})
