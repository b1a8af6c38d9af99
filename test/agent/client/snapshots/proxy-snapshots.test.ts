/** Proxies of a host get their snapshots also while no server answers, and only what changes when one is back. */
import { readdirSync, readFileSync, statSync, writeFileSync, mkdirSync, rmSync } from 'node:fs'
import { createServer, request as send, type IncomingMessage, type ServerResponse } from 'node:http'
import type { AddressInfo } from 'node:net'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { SnapshotCache, type SnapshotCacheOptions } from '../../../../src/agent/client/snapshots/snapshot-cache.ts'
import { ProxySnapshots } from '../../../../src/agent/client/snapshots/proxy-snapshots.ts'
import { openResolver, type Resolver } from '../../../../src/agent/identity/acl/resolver.ts'
import { systemClock, type Clock } from '../../../../src/lib/clock.ts'
import { MeshError } from '../../../../src/lib/errors.ts'
import { silentLogger } from '../../../../src/lib/log.ts'
import { createRegistry } from '../../../../src/lib/metrics.ts'
import { NodeService } from '../../../../src/mesh/catalog/service.ts'
import { heldSnapshotHeader, snapshotDigest } from '../../../../src/wire/snapshots/snapshot-digest.ts'
import { FakeClock } from '../../../support/fake-clock.ts'
import { TestLink } from '../../../support/network/server-link.ts'
import { eventually } from '../../../support/until.ts'
import { ClusterClock } from '../../../../src/lib/time/cluster-clock.ts'

interface Line {
  kind: string
  name?: string
  version?: string
  value?: unknown
  ageMs?: number
}

const proxyId = 'web-sidecar-proxy'
const self = { kind: 'self', name: proxyId, version: 's1', value: { proxyId, service: 'web' } }
const endpoints = (version: string) => ({ kind: 'endpoints', name: 'api', version, value: { endpoints: [], note: 'für später' } })

async function listen(t: Test, handle: (request: IncomingMessage, response: ServerResponse) => void): Promise<number> {
  const server = createServer(handle)
  await new Promise<void>(resolve => server.listen(0, '127.0.0.1', resolve))
  t.teardown(() => {
    server.closeAllConnections()
    server.close()
  })
  return (server.address() as AddressInfo).port
}

/** Stands for a server. It sends each stream what it has, then what is told. */
class Server {
  resources: Line[] = [self, endpoints('e1')]
  /** By the token of the request. */
  refusals: Record<string, { status: number; text: string }> = {}
  readonly asked: string[] = []
  /** Answers without resources. */
  held = 0
  readonly streams = new Set<ServerResponse>()

  answer(request: IncomingMessage, response: ServerResponse): void {
    const token = String(request.headers['x-consul-token'] ?? '')
    this.asked.push(`${request.url} ${token}`)
    const refusal = this.refusals[token]
    if (refusal) return void response.writeHead(refusal.status).end(refusal.text)
    const versions = this.resources.map(({ kind, name, version }) => [`${kind}/${name}`, version!] as const)
    const isHeld = request.headers[heldSnapshotHeader] === snapshotDigest(versions)
    this.streams.add(response)
    response.once('close', () => this.streams.delete(response))
    if (!isHeld) return this.tell(this.resources, [response])
    this.held += 1
    response.write(`${JSON.stringify({ kind: 'sync', revision: 8, isHeld })}\n`)
  }

  tell(lines: Line[], streams: Iterable<ServerResponse> = this.streams, asks?: object): void {
    for (const stream of streams)
      stream.write([...lines, { kind: 'sync', revision: 7, asks }].map(each => `${JSON.stringify(each)}\n`).join(''))
  }

  end(): void {
    for (const each of this.streams) each.destroy()
  }
}

async function scene(
  t: Test,
  options: {
    clock?: Clock
    defaultToken?: () => string
    resolver?: Resolver
    extendsTokens?: boolean
    limits?: SnapshotCacheOptions['limits']
  } = {},
) {
  const { defaultToken = () => '', resolver = openResolver, extendsTokens = true, limits } = options
  const directory = t.testdir()
  const server = new Server()
  const link = new TestLink({})
  const serverPort = await listen(t, (request, response) => server.answer(request, response))
  const services = new Map([[proxyId, NodeService.parse({ id: proxyId, service: proxyId })]])
  const open = async () => {
    const snapshots = new ProxySnapshots({
      link,
      node: 'host-a',
      kept: new SnapshotCache({ directory, secret: 'of this host', logger: silentLogger(), ...(limits && { limits }) }),
      corrections: { onChange: () => ({ close() {} }), correct: each => each },
      localAgent: { services: () => services, tokens: undefined, followExposure: () => () => {}, runChecksNow() {} },
      resolver,
      extendsTokens,
      defaultToken,
      request: (path, headers) => send({ host: '127.0.0.1', port: serverPort, path, headers, agent: false }),
      metrics: createRegistry('test'),
      clock: options.clock ?? systemClock,
      clusterClock: new ClusterClock(options.clock ?? systemClock),
      logger: silentLogger(),
    })
    const port = await listen(t, (request, response) => void (snapshots.serve(request, response) || response.end(`relayed ${request.url}`)))
    t.teardown(() => snapshots.close())
    return { snapshots, port, follow: (token = '', id = proxyId) => follow(t, port, token, id) }
  }
  const cut = () => {
    link.cut()
    server.end()
  }
  return { server, link, services, directory, open, cut }
}

/** What a proxy receives. */
function follow(t: Test, port: number, token: string, id: string) {
  const seen = {
    status: 0,
    text: '',
    ended: false,
    lines: () =>
      seen.text
        .trim()
        .split('\n')
        .map(each => JSON.parse(each) as Line),
  }
  const headers = { 'x-isthmus-confirms': 'process', ...(token && { 'x-consul-token': token }) }
  const request = send({ host: '127.0.0.1', port, path: `/v1/internal/isthmus/snapshot/${id}`, headers, agent: false }, answer => {
    seen.status = answer.statusCode ?? 0
    answer.on('data', (chunk: Buffer) => (seen.text += chunk.toString()))
    answer.on('error', () => undefined)
    answer.once('close', () => (seen.ended = true))
  })
  request.on('error', () => undefined)
  request.end()
  t.teardown(() => request.destroy())
  const resources = () => seen.lines().filter(each => each.kind !== 'sync')
  return { seen, resources, close: () => request.destroy(), arrived: () => eventually(() => seen.text.includes('"sync"') || seen.ended) }
}

t.test('a proxy that starts while no server answers gets what was kept for its token, with its age', async t => {
  const { server, directory, open, cut } = await scene(t)
  const first = await open()
  const before = first.follow('secret-1')
  await before.arrived()
  t.same(before.resources(), [endpoints('e1'), self])
  t.equal(before.seen.lines().at(-1)!.ageMs, 0)
  t.same(server.asked, ['/v1/internal/isthmus/snapshot/web-sidecar-proxy?proxy-node=host-a secret-1'])
  cut()
  await first.snapshots.close()

  const [name] = readdirSync(join(directory)) as [string]
  t.equal(statSync(join(directory, name)).mode & 0o777, 0o600)
  const again = await open()
  const after = again.follow('secret-1')
  await after.arrived()
  t.same(after.resources(), [endpoints('e1'), self])
  await eventually(() => (after.seen.lines().at(-1)!.ageMs ?? 0) > 4000)

  const other = again.follow('secret-2')
  await eventually(() => other.seen.ended)
  t.equal(other.seen.status, 500)
  t.match(other.seen.text, 'this agent has no snapshot of web-sidecar-proxy for its token')
})

t.test('new rules are written to disk without the delay that endpoints have', async t => {
  const clock = new FakeClock()
  const { server, directory, open } = await scene(t, { clock })
  const proxy = (await open()).follow()
  await proxy.arrived()
  server.tell([{ kind: 'intentions', name: 'web', version: 'denial', value: {} }])
  await eventually(() => proxy.seen.text.includes('denial'))
  await clock.advance(0)
  const files = () => readdirSync(directory).filter(name => name.endsWith('.snapshot'))
  await eventually(() => files().length > 0)
  t.match(readFileSync(join(directory, files()[0]!), 'utf8'), 'denial', 'the file has the new intentions while no time has passed')
})

t.test('a break of the link neither ends the stream of a proxy nor repeats what it has', async t => {
  const { server, link, open, cut } = await scene(t)
  const { follow } = await open()
  const [one, worker] = [follow(), follow()]
  await Promise.all([one.arrived(), worker.arrived()])
  t.equal(server.asked.length, 1, 'processes of one proxy share a stream')
  cut()
  server.resources = [endpoints('e2'), { kind: 'roots', name: '@local', version: 'r1', value: {} }]
  link.connect()
  await eventually(() => one.seen.text.includes('"r1"') && worker.seen.text.includes('"r1"'))
  const gone = { kind: 'self', name: proxyId, version: '', value: null }
  t.same(one.resources(), [endpoints('e1'), self, ...server.resources, gone])
  t.same(worker.resources(), one.resources())
  t.notOk(one.seen.ended)
  cut()
  link.connect()
  await eventually(() => server.held === 1 && one.seen.text.includes('"revision":8'))
  server.tell([endpoints('e3')])
  await eventually(() => one.seen.text.includes('"e3"'))
  t.same(one.resources().slice(5), [endpoints('e3')])
  one.close()
  t.equal(server.streams.size, 1)
  worker.close()
  await eventually(() => server.streams.size === 0)
})

t.test('a token that the server refuses loses its stream, and what was kept for it', async t => {
  const { server, directory, open, cut, link } = await scene(t)
  const { follow, snapshots } = await open()
  const proxy = follow('secret')
  await proxy.arrived()
  await eventually(() => readdirSync(directory).length === 1)
  server.refusals = { secret: { status: 403, text: 'Permission denied: token was deleted' } }
  server.end()
  await eventually(() => proxy.seen.ended)
  const again = follow('secret')
  await eventually(() => again.seen.ended)
  t.same(again.seen.status, 403, 'a new stream is refused')
  t.same(again.seen.text, 'Permission denied: token was deleted', "the refusal has the server's reason")
  await eventually(() => readdirSync(directory).length === 0)
  cut()
  const away = follow('secret')
  await eventually(() => away.seen.ended)
  t.equal(away.seen.status, 500)
  link.connect()
  await snapshots.close()
})

t.test('with another default token, only proxies that have none of their own open their stream again', async t => {
  let token = ''
  const { server, open } = await scene(t, { defaultToken: () => token })
  const { follow, snapshots } = await open()
  const [without, own] = [follow(), follow('secret')]
  await Promise.all([without.arrived(), own.arrived()])
  snapshots.renewDefaultToken()
  token = 'default'
  t.notOk(without.seen.ended)
  snapshots.renewDefaultToken()
  await eventually(() => without.seen.ended)
  t.notOk(own.seen.ended)
  await follow().arrived()
  const path = '/v1/internal/isthmus/snapshot/web-sidecar-proxy?proxy-node=host-a'
  t.same(server.asked, [`${path} `, `${path} secret`, `${path} default`])
})

t.test('a server that does not know a proxy of this host yet is asked again; another proxy is unknown at once', async t => {
  const { server, open } = await scene(t)
  const { follow } = await open()
  server.refusals = { '': { status: 404, text: 'no proxy' } }
  const proxy = follow()
  await eventually(() => server.asked.length > 1)
  server.refusals = {}
  await proxy.arrived()
  t.same(proxy.resources(), [endpoints('e1'), self])
  const other = follow('', 'other')
  await eventually(() => other.seen.ended)
  t.same(other.seen.status, 404, 'an unregistered proxy is not found')
  t.same(other.seen.text.slice(0, 41), 'no proxy "other" is registered on this ag', 'the error names the proxy')
})

t.test('while no server answers, this agent judges the token by what it remembers', async t => {
  const refusal = new MeshError('permission-denied', 'ACL not found')
  const resolver: Resolver = { mode: 'enforce', deniesByDefault: true, resolve: () => refusal, noteDenied() {} }
  const { open, cut } = await scene(t, { resolver })
  const { follow } = await open()
  const proxy = follow('secret')
  await proxy.arrived()
  cut()
  const again = follow('secret')
  await eventually(() => again.seen.ended)
  t.same(again.seen.status, 403, 'the agent refuses the stream')
  t.same(again.seen.text, 'ACL not found', "the refusal has the resolver's reason")
  t.notOk(proxy.seen.ended)
})

t.test('an agent that has restarted meanwhile trusts the token that a server had trusted, if acl.down_policy extends tokens', async t => {
  for (const extendsTokens of [true, false]) {
    const resolve = () => new MeshError('unavailable', 'no server is available to resolve this token')
    const resolver: Resolver = { mode: 'enforce', deniesByDefault: true, resolve, noteDenied() {} }
    const { open, cut } = await scene(t, { resolver, extendsTokens })
    const { follow } = await open()
    await follow('secret').arrived()
    cut()
    const again = follow('secret')
    await again.arrived()
    t.equal(again.seen.status, extendsTokens ? 200 : 500)
  }
})

t.test('files that are damaged are passed over, and their number is limited', async t => {
  const { server, directory, services, open, cut } = await scene(t, { limits: { files: 2 } })
  const first = await open()
  for (const id of ['a', 'b', 'c']) {
    services.set(id, NodeService.parse({ id, service: id }))
    const proxy = first.follow('', id)
    await proxy.arrived()
    proxy.close()
    await eventually(() => server.streams.size === 0)
  }
  await first.snapshots.close()
  cut()
  await eventually(() => readdirSync(directory).length === 2)
  for (const name of readdirSync(directory)) writeFileSync(join(directory, name), `${JSON.stringify(self)}\n`)
  const again = await open()
  const proxy = again.follow('', 'c')
  await eventually(() => proxy.seen.ended)
  t.equal(proxy.seen.status, 500)
})

t.test('a resource that takes longer to arrive than the allowed silence does not restart the stream', async t => {
  const clock = new FakeClock()
  const { server, open } = await scene(t, { clock })
  const proxy = (await open()).follow()
  await proxy.arrived()
  for (const character of JSON.stringify(endpoints('e2'))) {
    for (const stream of server.streams) await new Promise(resolve => stream.write(character, resolve))
    await clock.advance(300)
  }
  t.equal(server.asked.length, 1)
})

t.test("a proxy is asked to confirm only once the agent's cache has the rules, and a stale cache is reported", async t => {
  const { server, directory, open } = await scene(t)
  const agent = await open()
  const proxy = agent.follow()
  await proxy.arrived()
  const path = () => join(directory, readdirSync(directory)[0]!)
  const change = async (version: string) => {
    server.tell([{ ...self, version }], undefined, { confirm: `ask.${version}` })
    await eventually(() => proxy.seen.text.includes(`ask.${version}`))
  }
  const confirm = async (ask: string) =>
    (await fetch(`http://127.0.0.1:${agent.port}/v1/internal/isthmus/confirm/${ask}/process/${proxyId}`, { method: 'PUT' })).text()
  await change('s2')
  t.match(readFileSync(path(), 'utf8'), '"s2"')
  t.match(proxy.seen.text, /"s2".*\n(?!.*ask\.s2).*"sync"/, 'the rules themselves do not wait for the disk')
  t.match(await confirm('ask.s2'), /^relayed .*ask\.s2\//)
  const blocked = path()
  rmSync(blocked)
  mkdirSync(blocked)
  await change('s3')
  t.match(await confirm('ask.s3'), /^relayed .*ask\.s3\.stale\//)
  t.match(proxy.seen.text, '"staleCache":"EISDIR', 'the proxy gets the cause for its report')
})
