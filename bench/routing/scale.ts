/**
 * Measures what a caller pays for the number of instances behind a peer's gateway. The further instances are registrations with addresses
 * of their own, which all lead to the sidecar of w0.
 */
import { until } from '../../test/support/processes.ts'
import { forEachOf } from '../agent-under-test.ts'
import { residentBytes } from '../machine/process.ts'
import { sleep } from '../wan/network.ts'
import { api, ports } from '../wan/paths.ts'
import { procAddress, startMs, type Product } from './cluster.ts'
import { instanceOf, Lab, upstreams, westInstances } from './lab.ts'

const changes = 10
const secondsPerChange = 2

export interface Cost {
  connections: number
  memoryMiB: number
  /** The bytes on the link, with those of TCP and TLS, when an instance and its sidecar fail or recover. */
  bytesPerChange: number
}

export async function costOf(product: Product, instances: number): Promise<Cost> {
  const lab = await Lab.start(product, { protocol: 'http', rtt: 1 })
  try {
    await addInstances(lab, instances)
    await lab.restart(upstreams.west)
    const failed = (await lab.load(upstreams.west, 30)).filter(({ instance }) => instance === undefined).length
    if (failed > 0) throw new Error(`${failed} calls to ${instances} instances have failed with ${product.name}`)
    const memoryMiB = residentBytes(lab.east.site.pids.get('web')!) / 2 ** 20
    const connections = lab.east.countSockets(`${procAddress(lab.west.site.address, ports.gateway)} 01`)
    return { connections, memoryMiB, bytesPerChange: await bytesPerChange(lab) }
  } finally {
    lab.stop()
  }
}

async function addInstances({ east, west }: Lab, instances: number): Promise<void> {
  // Only the site's own network namespace can reach these addresses.
  await west.register({ ...instanceOf('w0'), proxy: { Config: { bind_address: '0.0.0.0' } } })
  await west.site.kill('w0')
  await west.startSidecar('w0')
  const register = (i: number) => west.register({ ...instanceOf('w0'), id: `more-${i}`, address: `127.1.${i >> 7}.${1 + (i & 127)}` })
  await forEachOf(instances - westInstances.length, register, 4)
  const imported = () => api<unknown[]>(east.site, 'GET', '/v1/health/service/api?peer=west')
  await until('all instances are imported', async () => (await imported()).length === instances, startMs, 500)
}

/** The changes are requested across the same link, so the bytes of requests that change nothing are subtracted. */
async function bytesPerChange({ east, west, linkToWest }: Lab): Promise<number> {
  await east.site.kill('web')
  const bytesOf = async (statusOf: (i: number) => 'pass' | 'fail') => {
    const before = linkToWest.bytes
    for (let i = 0; i < changes; i += 1) {
      await west.mark('w1', statusOf(i))
      await sleep(secondsPerChange)
    }
    return linkToWest.bytes - before
  }
  await west.mark('w1', 'pass')
  await sleep(secondsPerChange)
  const idle = await bytesOf(() => 'pass')
  return ((await bytesOf(i => (i % 2 === 0 ? 'fail' : 'pass'))) - idle) / changes
}
