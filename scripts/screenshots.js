// Regenerates docs/images: runs three peered clusters with traffic on loopback, and captures the web UI. Needs chromium in the PATH.
import { once } from 'node:events'
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'

const built = path => import(`../dist/${path}.js`)
const { silentLogger, startAgent, startGateway, startSidecar } = await built('src/index')
const { freePorts } = await built('test/support/free-ports')
const { skip, startBrowser } = await built('test/ui/browser')
if (skip) throw new Error('Screenshots need chromium in the PATH')

/** The upstreams of each service, by cluster. */
const clusters = {
  shop: { web: ['catalog', 'orders'], catalog: [], 'catalog-v2': [], orders: ['payments@bank'] },
  bank: { payments: [] },
  courier: { tracking: ['orders@shop'] },
}
const pages = [
  { name: 'mesh', path: 'mesh', height: 472 },
  { name: 'service', path: 'service?name=orders', height: 800 },
  { name: 'routing', path: 'service?name=catalog&tab=Routing', height: 520 },
]

const directory = mkdtempSync(join(tmpdir(), 'isthmus-screenshots-'))
process.on('exit', () => rmSync(directory, { recursive: true, force: true }))
const [logger, ports, urls, upstreamPorts, proxies] = [silentLogger(), await freePorts(20), {}, [], []]
const app = createServer((_, response) => setTimeout(() => response.end('ok'), Math.random() * 8)).listen(0, '127.0.0.1')
await once(app, 'listening')

async function api(cluster, method, path, body) {
  const response = await fetch(`${urls[cluster]}/v1/${path}`, { method, body: JSON.stringify(body) })
  if (!response.ok) throw new Error(`${path}: ${await response.text()}`)
  return response.json()
}

function definition([name, targets]) {
  const upstreams = targets.map(target => {
    const [service, peer = ''] = target.split('@')
    upstreamPorts.push(ports.pop())
    return { destination_name: service, destination_peer: peer, local_bind_port: upstreamPorts.at(-1) }
  })
  return { name, port: app.address().port, connect: { sidecar_service: { port: ports.pop(), proxy: { upstreams } } } }
}

for (const [name, services] of Object.entries(clusters)) {
  const gateway = { kind: 'mesh-gateway', name: 'mesh-gateway', address: '127.0.0.1', port: ports.pop() }
  const settings = {
    secure: false,
    datacenter: name,
    node_name: `${name}-1`,
    data_dir: join(directory, name),
    bind_addr: '127.0.0.1',
    ports: { http: 0, dns: -1, grpc_tls: ports.pop() },
    ui_config: { enabled: true },
    services: [gateway, ...Object.entries(services).map(definition)],
  }
  const { address: agent } = await startAgent({ settings }, { logger })
  urls[name] = agent.url
  await api(name, 'PUT', 'config', { Kind: 'proxy-defaults', Name: 'global', Config: { protocol: 'http' } })
  proxies.push(await startGateway({ agent, proxyId: gateway.name, logger }))
  for (const service of Object.keys(services)) proxies.push(await startSidecar({ agent, proxyId: `${service}-sidecar-proxy`, logger }))
}

for (const [cluster, Name, Peer, caller] of [
  ['bank', 'payments', 'shop', 'orders'],
  ['shop', 'orders', 'courier', 'tracking'],
]) {
  await api(Peer, 'POST', 'peering/establish', { PeerName: cluster, ...(await api(cluster, 'POST', 'peering/token', { PeerName: Peer })) })
  await api(cluster, 'PUT', 'config', { Kind: 'exported-services', Name: 'default', Services: [{ Name, Consumers: [{ Peer }] }] })
  await api(cluster, 'PUT', 'config', { Kind: 'service-intentions', Name, Sources: [{ Name: caller, Peer, Action: 'allow' }] })
}
const Splits = [{ Weight: 80 }, { Weight: 20, Service: 'catalog-v2' }]
await api('shop', 'PUT', 'config', { Kind: 'service-splitter', Name: 'catalog', Splits })
await Promise.all(proxies.map(proxy => proxy.serving()))
const call = async port => (await fetch(`http://127.0.0.1:${port}/`)).text()
upstreamPorts.forEach((port, i) => setInterval(() => Math.random() < 0.7 && void call(port).catch(() => {}), 40 * (i + 1)))

const browser = await startBrowser()
const page = await browser.newPage({ viewport: { width: 1280, height: 800 } })
const devTools = await page.context().newCDPSession(page)
mkdirSync('docs/images', { recursive: true })
for (const { name, path, height } of pages) {
  await page.goto(`${urls.shop}/ui/#/${path}`)
  await page.locator('.box').first().waitFor()
  // Lets the rates and sparklines fill.
  await sleep(40_000)
  const { data } = await devTools.send('Page.captureScreenshot', {
    format: 'webp',
    quality: 85,
    clip: { x: 0, y: 0, width: 1280, height, scale: 1 },
  })
  writeFileSync(`docs/images/${name}.webp`, data, 'base64')
}
await browser.close()
process.exit(0)
