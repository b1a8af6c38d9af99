// The app of the test pods. It serves its pod's name at 8080, and exits at once on SIGTERM unless GRACEFUL is set. Tests control it at 9000.
import { Agent, createServer, get } from 'node:http'
import { hostname } from 'node:os'
import { text } from 'node:stream/consumers'
import { setTimeout as delay } from 'node:timers/promises'

const { POD_IP, LISTEN = `127.0.0.1,${POD_IP}`, ON_STOP, GRACEFUL, http_proxy: proxy } = process.env
let isReady = true
let isStopping = false
let counts: Record<string, number> = {}
let load = { isOver: true, loops: [] as Promise<void>[] }

/** `200 BODY`, or the error. Never retries. */
function call(url: string, agent: Agent | false = false): Promise<string> {
  const options = { agent, signal: AbortSignal.timeout(30_000), ...(proxy && { path: url, headers: { host: new URL(url).host } }) }
  return new Promise<string>((resolve, reject) => {
    get(proxy ?? url, options, response => resolve(text(response).then(body => `${response.statusCode} ${body.trim()}`))).on(
      'error',
      reject,
    )
  }).catch((error: NodeJS.ErrnoException) => `error ${error.code}`)
}

async function loop(url: string, agent: Agent | false): Promise<void> {
  while (!load.isOver) {
    const result = await call(url, agent)
    const key = result.startsWith('200 ') ? url : `FAILED ${url} at ${new Date().toISOString().slice(11, 19)}: ${result}`
    counts[key] = (counts[key] ?? 0) + 1
    await delay(50)
  }
}

const commands: Record<string, (urls: string[]) => unknown> = {
  call: ([url]) => call(url!),
  unready: () => (isReady = false),
  ready: () => (isReady = true),
  counts: () => counts,
  start(urls) {
    counts = {}
    load = { isOver: false, loops: [] }
    load.loops = urls.flatMap(url => [loop(url, false), loop(url, new Agent({ keepAlive: true }))])
    return true
  },
  async stop() {
    load.isOver = true
    await Promise.all(load.loops)
    return counts
  },
}

for (const host of LISTEN.split(',')) {
  createServer((request, response) => {
    if (isStopping) response.setHeader('connection', 'close')
    if (request.url === '/ready' && !isReady) response.statusCode = 503
    if (request.url === '/pre-stop') void call(ON_STOP!).then(result => process.stdout.write(`pre-stop: ${result}\n`, () => response.end()))
    // Slow enough that requests are in flight at any time.
    else setTimeout(() => response.end(hostname()), 250)
  }).listen(8080, host)
}
createServer((request, response) => {
  const { pathname, searchParams } = new URL(request.url!, 'http://app')
  void Promise.resolve(commands[pathname.slice(1)]!(searchParams.getAll('url'))).then(result =>
    response.setHeader('connection', 'close').end(JSON.stringify(result)),
  )
}).listen(9000, POD_IP)
process.on('SIGTERM', () => {
  isStopping = true
  setTimeout(() => process.exit(0), GRACEFUL ? 5000 : 0)
})
