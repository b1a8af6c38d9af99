/** Memory that an agent on another host needs for the names that its DNS server knows: 10,000 services of three instances. Needs `--expose-gc`. */
import { NameCache } from '../src/agent/client/dns/answer-cache.ts'
import { nameKeyOf, parseNameAnswer } from '../src/wire/dns/remote-names.ts'

const names = 10_000
const instances = 3

/** As the server sends it. */
function answer(service: number): string {
  return JSON.stringify(
    Array.from({ length: instances }, (_, i) => ({
      instance: {
        node: {
          node: `ip-10-${service >> 8}-${service & 255}-${i}`,
          address: `10.${service >> 8}.${service & 255}.${i}`,
          meta: { 'consul-network-segment': '', 'consul-version': '1.16.4' },
        },
        service: { address: '', port: 8000 + i, tags: ['v1', 'primary'] },
      },
      weight: 1,
      isPassing: true,
    })),
  )
}

function heapBytes(): number {
  if (!globalThis.gc) throw new Error('start it with --expose-gc')
  for (let i = 0; i < 3; i++) globalThis.gc()
  return process.memoryUsage().heapUsed
}

const cache = new NameCache(() => undefined)
const before = heapBytes()
for (let i = 0; i < names; i++) {
  const text = answer(i)
  const value = parseNameAnswer('service', JSON.parse(text))
  const key = nameKeyOf({ kind: 'service', peer: '', name: `service-${i}` })
  cache.set(key, { value, version: `v${i}`.padEnd(16, '0'), length: text.length, session: 'one', revision: i })
}
const bytes = heapBytes() - before
console.log(`${cache.size} names: ${(bytes / 2 ** 20).toFixed(1)} MiB, ${(bytes / names).toFixed(0)} bytes each`)
