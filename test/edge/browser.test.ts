// A real Chromium reaches an app in a peer through an API gateway. Agents and proxies are processes.
import { createHash, X509Certificate } from 'node:crypto'
import { once, type EventEmitter } from 'node:events'
import { createServer } from 'node:http'
import { createRequire } from 'node:module'
import type { AddressInfo } from 'node:net'
import { buffer } from 'node:stream/consumers'
import t from 'tap'
import { freePorts } from '../support/free-ports.ts'
import { Mint } from '../support/mint.ts'
import { call, until } from '../support/processes.ts'
import { eastName, startTwoClusters, westName } from '../support/scenes/two-clusters.ts'
import { plainHost, skip, startBrowser } from '../ui/browser.ts'

const { WebSocketServer } = createRequire(import.meta.url)('ws') as { WebSocketServer: new (options: object) => EventEmitter }

t.setTimeout(300_000)

/** Runs in the page. */
const script = `(async () => {
  const body = new Uint8Array(8_000_000).fill(7)
  const uploaded = await (await fetch('/upload', { method: 'POST', body })).text()
  const downloaded = (await (await fetch('/download')).arrayBuffer()).byteLength
  const events = await new Promise(resolve => {
    const heard = []
    const source = new EventSource('/events')
    source.onmessage = ({ data }) => heard.push(data) < 3 ? fetch('/next') : (source.close(), resolve(heard))
  })
  const echoed = await new Promise((resolve, reject) => {
    const socket = new WebSocket('wss://' + location.host + '/socket')
    Object.assign(socket, { onopen: () => socket.send('hello'), onmessage: ({ data }) => resolve(data), onerror: reject })
  })
  return { protocol: performance.getEntriesByType('navigation')[0].nextHopProtocol, caller: document.title, uploaded, downloaded, events, echoed }
})()`

t.test('it is redirected to HTTPS, uploads, downloads, gets events one by one and holds a WebSocket', { skip }, async t => {
  let next = () => {}
  // With an idle timeout, the app could close a connection just when the upload takes it.
  const app = createServer({ keepAliveTimeout: 0 }, async (request, response) => {
    const { length } = await buffer(request)
    if (request.url === '/upload') return response.end(String(length))
    if (request.url === '/download') return response.end(Buffer.alloc(20_000_000))
    if (request.url === '/next') return response.end(next())
    if (request.url !== '/events')
      return response.end(`<!doctype html><title>${/svc\/[\w-]+$/.exec(String(request.headers['x-forwarded-client-cert']))?.[0]}</title>`)
    let count = 0
    next = () => void response.write(`data: ${++count}\n\n`)
    response.setHeader('content-type', 'text/event-stream')
    return next()
  }).listen(0, '127.0.0.1')
  new WebSocketServer({ server: app }).on('connection', socket =>
    socket.on('error', () => {}).on('message', (text: Buffer) => socket.send(String(text).toUpperCase())),
  )
  t.teardown(() => (app.closeAllConnections(), app.close()))
  await once(app, 'listening')

  const scene = await startTwoClusters({ controlPlaneOnly: true })
  t.teardown(() => scene.stop())
  const { east, west } = scene
  const mint = new Mint()
  const leaf = await mint.leaf(await mint.root('example'), { san: `DNS:${plainHost}` })
  const [https, http, health] = (await freePorts(3)) as [number, number, number]
  await west.api('PUT', '/v1/config', { Kind: 'service-defaults', Name: 'shop', Protocol: 'http' })
  await west.api('PUT', '/v1/agent/service/register', {
    Name: 'shop',
    Port: (app.address() as AddressInfo).port,
    Connect: { SidecarService: {} },
  })
  await scene.export(['shop'])
  await scene.intentions('shop', [{ Name: 'api-gateway', Peer: eastName, Action: 'allow' }])
  const Listeners = [
    { Name: 'https', Port: https, Protocol: 'http', TLS: { Certificates: [{ Kind: 'file-system-certificate', Name: 'site' }] } },
    { Name: 'http', Port: http, Protocol: 'http' },
  ]
  for (const entry of [
    { Kind: 'service-defaults', Name: 'shop', Protocol: 'http' },
    { Kind: 'service-resolver', Name: 'shop', Redirect: { Service: 'shop', Peer: westName } },
    { Kind: 'file-system-certificate', Name: 'site', Certificate: leaf.certPath, PrivateKey: leaf.keyPath },
    { Kind: 'api-gateway', Name: 'api-gateway', Listeners, Meta: { isthmus_redirect_to_https: String(https) } },
    { Kind: 'http-route', Name: 'shop', Parents: [{ Name: 'api-gateway' }], Rules: [{ Services: [{ Name: 'shop' }] }] },
  ])
    await east.api('PUT', '/v1/config', entry)
  await Promise.all([
    west.proxy('gateway', 'gateway', '--address', `127.0.0.1:${scene.westGatewayPort}`),
    west.proxy('shop', 'sidecar', '--for', 'shop'),
    east.proxy('edge', 'gateway', '--kind', 'api', '--address', `127.0.0.1:${health}`),
  ])
  t.equal((await call(health, '/')).status, 200)

  const key = new X509Certificate(leaf.certPem).publicKey.export({ type: 'spki', format: 'der' })
  const browser = await startBrowser(`--ignore-certificate-errors-spki-list=${createHash('sha256').update(key).digest('base64')}`)
  t.teardown(() => browser.close())
  const page = await browser.newPage()
  await until('the page loads', async () => (await page.goto(`http://${plainHost}:${http}/`))?.status() === 200, 60_000, 300)
  t.same(await page.evaluate(script), {
    protocol: 'h2',
    caller: 'svc/api-gateway',
    uploaded: '8000000',
    downloaded: 20_000_000,
    events: ['1', '2', '3'],
    echoed: 'HELLO',
  })
})
