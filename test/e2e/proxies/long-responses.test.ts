// Across a peering, the default timeout ends a call whose response does not begin, and cuts no response that has begun. A configured one does.
import { once } from 'node:events'
import { createServer } from 'node:http'
import { connect, createServer as createHttp2Server } from 'node:http2'
import type { AddressInfo } from 'node:net'
import { text } from 'node:stream/consumers'
import t from 'tap'
import { envoyBin } from '../../interop/live/envoy-process.ts'
import { bothActive, Side } from '../../interop/live/side.ts'
import { call, until } from '../../support/processes.ts'

t.setTimeout(600_000)

/** `/slow` takes longer than the default timeout and the interval at which proxies check it. `/never` gets no response. */
function respond(request: { url?: string | undefined }, response: { write(text: string): unknown; end(text: string): unknown }): void {
  if (request.url === '/never') return
  response.write('first ')
  setTimeout(() => response.end('last'), request.url === '/slow' ? 18_000 : 0)
}

async function overHttp2(port: number, path: string): Promise<string> {
  const session = connect(`http://127.0.0.1:${port}`).on('error', () => undefined)
  try {
    return await text(session.request({ ':path': path }))
  } finally {
    session.destroy()
  }
}

const overHttp1 = async (port: number, path: string) => (await call(port, path, { timeoutMs: 120_000 })).text
const outcome = (calling: Promise<string>) => calling.catch(() => 'cut')

const skip = envoyBin === undefined && 'there is no Envoy: the default timeout was not tested'
if (skip) process.stderr.write(`# SKIPPED: ${skip}\n`)

t.test('between built-in proxies and Envoys, in both directions', { skip, timeout: 600_000 }, async t => {
  const apps = [createServer(respond), createHttp2Server(respond)].map(each => each.listen(0, '127.0.0.1').unref())
  await Promise.all(apps.map(each => once(each, 'listening')))
  const [http1, http2] = apps.map(each => (each.address() as AddressInfo).port)
  const sides = [await Side.start('isthmus'), await Side.start('Envoys')] as const
  t.teardown(() => Promise.all(sides.map(side => side.stop())))
  const token = (await sides[0].api('POST', '/v1/peering/token', { PeerName: sides[0].peer })).json as object
  await sides[1].api('POST', '/v1/peering/establish', { PeerName: sides[1].peer, ...token })
  await bothActive(...sides)
  for (const side of sides) {
    await side.export('api', 'wide')
    for (const [name, LocalServicePort] of Object.entries({ api: http1, wide: http2 })) {
      await side.intentions(name, { Action: 'allow' })
      const {
        Service: Name,
        Kind,
        Port,
        Proxy,
      } = (await side.api('GET', `/v1/agent/service/${name}-sidecar-proxy`)).json as Record<string, object>
      await side.api('PUT', '/v1/agent/service/register', { Name, Kind, Port, Address: '127.0.0.1', Proxy: { ...Proxy, LocalServicePort } })
    }
  }
  for (const side of sides) await side.startProxies()
  const ways = sides.flatMap(({ name, upstreams }) => [
    { name: `HTTP/1.1 from ${name}`, get: (path: string) => outcome(overHttp1(upstreams.api, path)) },
    { name: `HTTP/2 from ${name}`, get: (path: string) => outcome(overHttp2(upstreams.wide, path)) },
  ])
  for (const { name, get } of ways) await until(name, async () => (await get('/')) === 'first last', 120_000, 250)

  await Promise.all(
    ways.map(async ({ name, get }) => {
      const [slow, never] = await Promise.all([get('/slow'), get('/never')])
      t.equal(slow, 'first last', `${name}: a response that has begun is not cut`)
      t.equal(never, 'upstream request timeout', `${name}: one that does not begin times out`)
    }),
  )

  for (const side of sides)
    for (const [Name, Protocol] of Object.entries({ api: 'http', wide: 'http2' }))
      await side.api('PUT', '/v1/config', { Kind: 'service-defaults', Name, Protocol, LocalRequestTimeoutMs: 1000 })
  const isCut = async (get: (path: string) => Promise<string>) => (await get('/slow')) !== 'first last'
  await Promise.all(
    ways.map(async ({ name, get }) => t.ok(await until(name, () => isCut(get), 120_000), `${name}: a configured timeout cuts it`)),
  )
})
