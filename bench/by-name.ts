/**
 * What calls by name cost the caller's sidecar, beside one with five listed upstreams: CPU for each request, and memory. `--services` in the catalog, `--rounds`.
 * Runs in a network namespace of its own, and needs root and wrk.
 */
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import { join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import { parseArgs } from 'node:util'
import { call, ClusterProcess } from '../test/support/processes.ts'
import { enterNetwork, run } from '../test/transparent/network.ts'
import { forEachOf } from './agent-under-test.ts'
import { cpuMicros, residentBytes } from './machine/process.ts'
import { pairedRatio, quantile } from './path/statistics.ts'

const { values } = parseArgs({ options: { rounds: { type: 'string', default: '9' }, services: { type: 'string', default: '5000' } } })
if (!enterNetwork()) throw new Error('this benchmark needs root, network namespaces and nft')

const used = [0, 1, 2, 3, 4].map(i => `api-${i}`)
const cluster = await ClusterProcess.startInsecure('dc1')
const register = (Name: string, Proxy = {}) =>
  cluster.api('PUT', '/v1/agent/service/register', { Name, Port: 80, Connect: { SidecarService: { Proxy } } })
await once(
  createServer((_, response) => response.end('ok'))
    .listen(80, '127.0.0.1')
    .unref(),
  'listening',
)
await cluster.api('PUT', '/v1/config', { Kind: 'proxy-defaults', Name: 'global', Config: { protocol: 'http' } })
for (const name of used) {
  await register(name)
  await cluster.proxy(name, 'sidecar', '--for', name)
}
await forEachOf(Number(values.services), i => {
  const Service = { Service: `other-${i}-sidecar-proxy`, Kind: 'connect-proxy', Port: 1, Proxy: { DestinationServiceName: `other-${i}` } }
  return cluster.api('PUT', '/v1/catalog/register', { Node: `node-${i >> 5}`, Address: '10.9.0.99', Service })
})
await register('listed', { Upstreams: used.map((DestinationName, i) => ({ DestinationName, LocalBindPort: 7000 + i })) })
await register('http-proxy')
await register('transparent', { Mode: 'transparent' })
await cluster.cli('connect', 'redirect-traffic', '--service', 'transparent', '--app-uid', '0', '--proxy-uid', '1')

/** The virtual addresses are given in the order of registration. */
const ways = [
  { name: 'listed', flags: [], to: (i: number) => ({ host: '127.0.0.1', port: 7000 + i, path: '/' }) },
  {
    name: 'http-proxy',
    flags: ['--http-proxy', '127.0.0.1:3128'],
    to: (i: number) => ({ host: '127.0.0.1', port: 3128, path: `http://${used[i]}.virtual.consul/` }),
  },
  { name: 'transparent', flags: [], to: (i: number) => ({ host: `240.0.0.${i + 1}`, port: 80, path: '/' }) },
]
for (const { name, flags, to } of ways) {
  await cluster.proxy(name, 'sidecar', '--for', name, ...flags)
  for (const { host, port, path } of used.map((_, i) => to(i))) {
    const { status, text } = await call(port, path, { host })
    if (status !== 200) throw new Error(`${name}: ${status} ${text}`)
  }
}
await delay(20_000)
console.log(`| | ${ways.map(each => each.name).join(' | ')} |\n|---|---|---|---|`)
console.log(`| resident MiB at rest | ${ways.map(({ name }) => (residentBytes(cluster.pid(name)) / 2 ** 20).toFixed(1)).join(' | ')} |`)

async function microsPerRequest({ name, to }: (typeof ways)[number], connection: string): Promise<number> {
  const { host, port, path } = to(0)
  const script = join(cluster.directory, 'request.lua')
  writeFileSync(script, `wrk.path = "${path}" wrk.headers.Host = "${used[0]}.virtual.consul" wrk.headers.Connection = "${connection}"`)
  const before = cpuMicros(cluster.pid(name))
  const { code, output } = await run(['wrk', '-t1', '-c16', '-d2s', '-s', script, `http://${host}:${port}`])
  if (code !== 0 || /Non-2xx|Socket errors/.test(output)) throw new Error(`${name}: ${output}`)
  return (cpuMicros(cluster.pid(name)) - before) / Number(/(\d+) requests in/.exec(output)![1])
}

for (const connection of ['keep-alive', 'close']) {
  const costs = ways.map((): number[] => [])
  for (let round = -2; round < Number(values.rounds); round++) {
    for (const at of ways.map((_, i) => (i + round + ways.length) % ways.length)) {
      const cost = await microsPerRequest(ways[at]!, connection)
      if (round >= 0) costs[at]!.push(cost)
    }
  }
  const ratios = costs.slice(1).map(each => pairedRatio(each, costs[0]!))
  const shown = ratios.map(({ median, low, high }) => `${median.toFixed(2)} (${low.toFixed(2)}-${high.toFixed(2)})`)
  console.log(`| CPU for each request, ${connection} | ${quantile(costs[0]!, 0.5).toFixed(0)} µs | ${shown.join(' | ')} |`)
}
await cluster.stop()
