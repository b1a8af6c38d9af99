// The smuggling, slow-client and flood cases of the sidecars at an API gateway: plain and by TLS, without a client certificate, towards apps that speak HTTP/1.1.
import { constants } from 'node:http2'
import t from 'tap'
import { nodeReads } from '../proxy/http1/node-reader.ts'
import { slowClients } from '../proxy/http1/slow-clients.ts'
import { answerAttacks, isDelayed } from '../proxy/http1/smuggling-answers.ts'
import { Caller, liar, under, underLies } from '../proxy/http1/smuggling-runs.ts'
import { smuggled } from '../proxy/http1/smuggling-words.ts'
import { block, endHeaders, endStream, frame, frames, RawClient, request } from '../proxy/http2/frames.ts'
import { h2specFailures, skip as withoutH2spec } from '../proxy/http2/h2spec.ts'
import { caseLimits, FloodedApp, floodHttp2 } from '../proxy/http2/limit-cases.ts'
import { ask } from '../proxy/http2/scene.ts'
import { deniedPath, startServers } from '../support/backends.ts'
import { isDeep, onlyDeep } from '../support/deep.ts'
import { eventually } from '../support/until.ts'
import { startScene } from './scene.ts'
import { schemes, writeListeners } from './strangers.ts'

t.setTimeout(900_000)

const whole = (fields: Buffer) => [frame(frames.headers, endHeaders | endStream, 1, fields)]
const posted = (name: string, value: string, body: string) => [
  frame(frames.headers, endHeaders, 1, request('/attack', [[name, value]], 'POST')),
  frame(frames.data, endStream, 1, Buffer.from(body)),
]
/** Requests of HTTP/2 that would be two requests, or another one, if they were written as HTTP/1.1. */
const downgrades: Record<string, Buffer[]> = {
  'a body beyond its content-length': posted('content-length', '1', `x${smuggled}`),
  'a body short of its content-length': posted('content-length', '100', 'x'),
  'a content-length without a body': whole(request('/attack', [['content-length', '30']], 'POST')),
  'transfer-encoding': posted('transfer-encoding', 'chunked', `0\r\n\r\n${smuggled}`),
  'a line break in a value': whole(request('/attack', [['x', `a\r\n\r\n${smuggled}x`]])),
  'a line break in a name': whole(request('/attack', [['x: a\r\ntransfer-encoding', 'chunked']])),
  'a colon in a name': whole(request('/attack', [['transfer-encoding:chunked', 'a']])),
  'a request line in the path': whole(request(`/attack HTTP/1.1\r\nHost: api\r\n\r\nGET /smuggled`)),
  'a space in the path': whole(request('/attack /smuggled')),
  'a target in the method': whole(request('/attack', [], 'GET /smuggled')),
  'two paths': whole(request('/attack', [], 'GET', [[':path', '/smuggled']])),
  'a line break in a trailer': [
    frame(frames.headers, endHeaders, 1, request('/attack', [], 'POST')),
    ...whole(block([['x', `a\r\n\r\n${smuggled}x`]])),
  ],
}

t.test('smuggling', async t => {
  const [scene, servers] = await Promise.all([startScene(t), startServers({ liar })])
  scene.keep(servers)
  // In CI: e2e/security/smuggling, where the same kind of sidecar forwards to nginx and HAProxy.
  const taps = servers.taps.filter(([name]) => isDeep || name === 'node' || name === 'liar')
  for (const name of servers.missing) await t.test(`in front of ${name}`, { skip: `${name} is not installed` }, () => {})
  const Permissions = [
    { Action: 'deny', HTTP: { PathPrefix: deniedPath } },
    { Action: 'allow', HTTP: { PathPrefix: '/' } },
    { Action: 'allow', HTTP: { Methods: ['OPTIONS'] } },
  ]
  for (const [Name, tap] of taps) {
    await scene.sidecar(Name, 'http', await tap.listen())
    await scene.write({ Kind: 'service-intentions', Name, Sources: [{ Name: 'edge', Permissions }] })
  }
  const entrance = await writeListeners(
    scene.write,
    taps.map(([name]) => name),
  )
  await scene.gateway('api-gateway')

  for (const scheme of schemes)
    for (const [name, tap] of taps) {
      const { port, dial } = entrance(name, scheme)
      const open = () => new Caller(Object.assign(dial(), { allowHalfOpen: true }))
      const other = scene.http2(`${scheme}://api`, { createConnection: () => dial('h2') })
      // No rule has the target `*`, and a plain listener serves HTTP/2.
      const except = ['OPTIONS *', ...(scheme === 'http' ? ['the preface of HTTP/2'] : [])]
      const canary = async () => (await ask(other, { ':path': '/canary/2' })).body
      if (name === 'liar') {
        await t.test(`${scheme}: answers of an app to HTTP/1.1`, t => underLies(t, { name, port, tap }, open))
        await t.test(`${scheme}: after each answer of an app to HTTP/2, the next request gets its own`, async t => {
          for (const [nth, attack] of answerAttacks.entries()) {
            // What an app sends late may be the answer to the next request, for any proxy.
            if (isDelayed(attack)) continue
            const stream = other.request({ ':path': `/attack/${nth}` }).on('error', () => {})
            await new Promise(resolve => stream.once('response', resolve).once('close', resolve))
            t.equal(await canary(), 'GET /canary/2', attack.name)
            stream.close(constants.NGHTTP2_CANCEL)
          }
        })
        continue
      }
      // In CI, e2e/security/smuggling.test.ts tries the other servers, behind the same sidecar.
      const skip = name !== 'node' && onlyDeep
      await t.test(`${scheme}: requests of HTTP/1.1 in front of ${name}`, { skip }, t =>
        under(t, servers, { name, port, tap }, { open, send: (caller, text) => caller.say(text), except }, open()),
      )
      await t.test(`${scheme}: requests of HTTP/2 in front of ${name}`, { skip }, async t => {
        for (const [attack, sent] of Object.entries(downgrades)) {
          tap.forget()
          const client = new RawClient(dial('h2'))
          client.send(...sent)
          await eventually(() => client.closed || client.heard.some(({ stream, type }) => stream === 1 && type !== frames.window))
          const answer = await canary()
          client.socket.destroy()
          const read = await Promise.all(tap.came.map(bytes => nodeReads(Buffer.from(bytes, 'latin1'))))
          const urls = read.flatMap(({ requests }) => requests.filter(each => each.complete).map(each => each.url))
          t.same([answer, urls, read.flatMap(each => each.error ?? [])], ['GET /canary/2', ['/canary/2'], []], attack)
        }
      })
    }
})

t.test('floods of HTTP/2', async t => {
  const scene = await startScene(t)
  const app = new FloodedApp()
  await scene.app('api', 'http', app.handle)
  const entrance = await writeListeners(scene.write, ['api'])
  await scene.gateway('api-gateway', { limits: caseLimits })
  for (const scheme of schemes) {
    const dial = () => entrance('api', scheme).dial('h2')
    const honest = scene.http2(`${scheme}://api`, { createConnection: dial })
    // Floods without TLS are in proxy/http2/limits.test.ts.
    const skip = scheme === 'http' && onlyDeep
    // Towards an app of HTTP/1.1, the buffers of the kernel fill, too.
    await t.test(scheme, { skip }, t => floodHttp2(t, { app, dial, honest, mayBeUnderWay: 24 * 1024 * 1024 }))
  }
})

t.test('slow clients', async t => {
  const scene = await startScene(t)
  await scene.app('api', 'http', new FloodedApp().handle)
  const entrance = await writeListeners(scene.write, ['api'])
  await scene.gateway('api-gateway', {
    limits: { headTimeoutMs: 1000, prefaceTimeoutMs: 1000, idleTimeoutMs: 1000, bodyIdleTimeoutMs: 1000 },
  })
  const stalls: Record<string, Buffer[]> = {
    'no request': [],
    'half a frame': [frame(frames.headers, endHeaders, 1, request()).subarray(0, 12)],
    'a head without an end': [frame(frames.headers, 0, 1, request())],
    'a body without an end': [frame(frames.headers, endHeaders, 1, request('/', [], 'POST'))],
  }
  for (const scheme of schemes) {
    const { dial } = entrance('api', scheme)
    const ofHttp1 = slowClients.map(async ([name, sent, answer]) => {
      const caller = new Caller(dial())
      caller.say(sent)
      t.ok(await caller.until(() => caller.ended), `${scheme}: ${name}`)
      t.match(caller.heard, answer)
    })
    const ofHttp2 = Object.entries(stalls).map(async ([name, sent]) => {
      const client = new RawClient(dial('h2'))
      client.send(...sent)
      await t.resolves(
        eventually(() => client.closed),
        `${scheme}, HTTP/2: ${name}`,
      )
    })
    await Promise.all([...ofHttp1, ...ofHttp2])
  }
})

// In CI: proxy/http2/h2spec, because sidecars have the same HTTP/2 server.
t.test('h2spec finds nothing', { skip: withoutH2spec || onlyDeep }, async t => {
  const scene = await startScene(t)
  // Late enough for what h2spec sends after the end of a request.
  await scene.app('api', 'http', (incoming, response) => incoming.resume().on('end', () => setTimeout(() => response.end('hello'), 100)))
  const entrance = await writeListeners(scene.write, ['api'])
  await scene.gateway('api-gateway')
  // A plain listener takes it for HTTP/1.1, and answers it so.
  t.strictSame(await h2specFailures(t, entrance('api', 'http').port), ['http2/3.5 Sends invalid connection preface'])
  t.strictSame(await h2specFailures(t, entrance('api', 'https').port, '--tls', '--insecure'), [])
})
