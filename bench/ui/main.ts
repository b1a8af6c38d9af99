// The web UI with 5,000 services on 500 nodes: first paint and scrolling in Chromium, and the agent's CPU for 50 open pages. `--sidecars` gives each service one.
// The 50 pages are the UI's own requests without browsers, so that they share no connection. `--agent` and `--browser` run one half.
import { readFileSync } from 'node:fs'
import { loadavg } from 'node:os'
import { setTimeout as sleep } from 'node:timers/promises'
import { viewsPath, type ViewsAnswer } from '../../src/wire/views/ui-views.ts'
import { ClusterProcess } from '../../test/support/processes.ts'
import { newProfile, startBrowser, uiSettings, uiUrl } from '../../test/ui/browser.ts'

const [nodes, perNode, pageCount, seconds] = [500, 10, 50, 20]
const hasSidecars = process.argv.includes('--sidecars')
const cluster = await ClusterProcess.startInsecure('large', uiSettings)

const check = (i: number, Status: string) => ({
  Check: {
    Verb: 'set',
    Check: { Node: `node-${Math.floor(i / perNode)}`, CheckID: `check-${i}`, Name: 'health', ServiceID: `service-${i}`, Status },
  },
})

async function fill(node: number): Promise<void> {
  const Node = `node-${node}`
  const service = (name: string, more: object) => ({
    Service: { Verb: 'set', Node, Service: { ID: name, Service: name, Port: 8080, ...more } },
  })
  const ops = Array.from({ length: perNode }, (_, at) => node * perNode + at).flatMap(i => {
    const Proxy = { DestinationServiceName: `service-${i}`, Upstreams: [{ DestinationName: `service-${i + 1}`, LocalBindPort: 9000 }] }
    return [
      service(`service-${i}`, { Tags: ['v1', `team-${i % 40}`] }),
      check(i, 'passing'),
      ...(hasSidecars ? [service(`service-${i}-sidecar-proxy`, { Kind: 'connect-proxy', Proxy })] : []),
    ]
  })
  await cluster.api('PUT', '/v1/txn', [{ Node: { Verb: 'set', Node: { Node, Address: '127.0.0.9' } } }, ...ops])
}

async function measureBrowser(): Promise<void> {
  const browser = await startBrowser()
  try {
    const paints: number[] = []
    for (let round = 0; round < 5; round++) {
      const { context } = await newProfile(browser)
      await context.addInitScript(`window.painted = new Promise(resolve => {
        const look = () => requestAnimationFrame(() => document.querySelector('tbody a') ? setTimeout(() => resolve(performance.now())) : look())
        look()
      })`)
      const page = await context.newPage()
      const devtools = await context.newCDPSession(page)
      await devtools.send('Performance.enable', { timeDomain: 'threadTicks' })
      const cpuMs = async () =>
        (await devtools.send('Performance.getMetrics')).metrics.find(each => each.name === 'TaskDuration')!.value * 1000
      await page.goto(uiUrl(cluster.ports.http, 'services'))
      paints.push(Math.round(await page.evaluate<number>('painted')))
      if (round === 4) {
        const paintCpuMs = await cpuMs()
        const frames = await whileChecksChange(() =>
          page.evaluate<number[]>(`(async () => {
          const times = []
          for (let i = 0; i <= 300; i++) { scrollBy(0, 200); times.push(await new Promise(requestAnimationFrame)) }
          return times.slice(1).map((time, i) => Math.round(time - times[i])).sort((a, b) => a - b)
        })()`),
        )
        console.log(
          `scrolling 200 px a frame while checks change: median ${frames[150]} ms, p99 ${frames[296]} ms, longest ${frames.at(-1)} ms`,
        )
        console.log(
          `CPU of the page's main thread: ${paintCpuMs.toFixed(0)} ms until the first rows, ${(((await cpuMs()) - paintCpuMs) / frames.length).toFixed(1)} ms a frame`,
        )
        await page.keyboard.press('End')
        await page.getByText(`service-${nodes * perNode - 1}`).waitFor()
      }
      await context.close()
    }
    console.log(`first rows painted, with an empty cache: ${paints.join(', ')} ms`)
  } finally {
    await browser.close()
  }
}

let flips = 0

/** Five changes a second. */
async function whileChecksChange<T>(work: () => Promise<T>): Promise<T> {
  const timer = setInterval(
    () => void cluster.api('PUT', '/v1/txn', [check(flips % 50, Math.floor(flips++ / 50) % 2 ? 'passing' : 'critical')]),
    200,
  )
  return work().finally(() => clearInterval(timer))
}

async function cpuPercent(): Promise<string> {
  // User and system time of all threads, in hundredths of a second.
  const ticks = () =>
    readFileSync(`/proc/${cluster.agent.child.pid}/stat`, 'utf8')
      .split(') ')[1]!
      .split(' ')
      .slice(11, 13)
      .reduce((sum, each) => sum + Number(each), 0)
  await sleep(10_000)
  const before = ticks()
  await sleep(seconds * 1000)
  return `${((ticks() - before) / seconds).toFixed(1)} %`
}

async function keepOpen(i: number, signal: AbortSignal): Promise<void> {
  const name = `name=service-${i}`
  const kinds = [
    ['health', 'traffic', 'peers'],
    ['services', 'rates'],
    ['services', 'rates'],
    ['mesh'],
    ['nodes'],
    [`instances?${name}`, `topology?${name}`, `traffic?${name}`, `usage?${name}`],
  ]
  const versions = new Map(['cluster', ...kinds[i % kinds.length]!].map(key => [key, '']))
  for (;;) {
    const query = [...versions].map(([key, version]) => `&view=${encodeURIComponent(`${version}:${key}`)}`).join('')
    const response = await fetch(`http://127.0.0.1:${cluster.ports.http}${viewsPath}?wait=20s${query}`, { signal })
    const { views, pauseMs } = (await response.json()) as ViewsAnswer
    for (const [key, { version }] of Object.entries(views)) versions.set(key, version)
    await sleep(pauseMs)
  }
}

async function measureAgent(): Promise<void> {
  console.log(`agent, no page, 5 check changes a second: ${await whileChecksChange(cpuPercent)} of a core`)
  const closed = new AbortController()
  const open = Array.from({ length: pageCount }, (_, i) =>
    keepOpen(i, closed.signal).catch((error: unknown) => closed.signal.aborted || Promise.reject(error)),
  )
  console.log(`agent, ${pageCount} pages, no changes: ${await cpuPercent()} of a core`)
  console.log(`agent, ${pageCount} pages, 5 check changes a second: ${await whileChecksChange(cpuPercent)} of a core`)
  closed.abort()
  await Promise.all(open)
}

try {
  for (let node = 0; node < nodes; node++) await fill(node)
  if (!process.argv.includes('--agent')) await measureBrowser()
  if (!process.argv.includes('--browser')) await measureAgent()
  console.log(`load of the machine: ${loadavg()[0]!.toFixed(1)}`)
} finally {
  await cluster.stop()
}
