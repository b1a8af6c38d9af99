/** What a running agent takes over when its configuration is read again. */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { Resolver } from 'node:dns/promises'
import t from 'tap'
import { startAgent } from '../../src/agent/agent.ts'
import { createLogger } from '../../src/lib/log.ts'
import { Writable } from 'node:stream'
import { temporaryDirectory } from '../support/temporary-directory.ts'

t.test('services, checks, node meta and DNS settings change at once, the rest is named', async t => {
  const dir = temporaryDirectory('reload')
  const file = join(dir, 'agent.json')
  const write = (more: object) =>
    writeFileSync(
      file,
      JSON.stringify({ node_name: 'alpha', bind_addr: '127.0.0.1', ports: { http: 0, dns: 0, grpc: -1, grpc_tls: 0 }, ...more }),
    )
  const lines: string[] = []
  const stream = new Writable({
    write(chunk, _encoding, done) {
      lines.push(String(chunk))
      done()
    },
  })
  write({ services: [{ name: 'web', port: 80 }], node_meta: { rack: 'r1' } })
  const agent = await startAgent({ files: [file], dev: true }, { logger: createLogger({ level: 'info', stream }) })
  t.teardown(() => agent.close())
  const resolver = new Resolver()
  resolver.setServers([`127.0.0.1:${agent.dnsPort}`])
  const ttlOf = async (name: string) => (await resolver.resolve4(`${name}.service.consul`, { ttl: true }))[0]!.ttl
  const self = async () => ((await (await fetch(`${agent.httpUrl}/v1/agent/self`)).json()) as { Meta: Record<string, string> }).Meta
  t.equal(await ttlOf('web'), 0)
  write({
    services: [{ name: 'api', port: 80 }],
    node_meta: { rack: 'r2' },
    dns_config: { service_ttl: { '*': '7s' } },
    default_intention_policy: 'deny',
    watches: [{ type: 'services', args: ['true'] }],
    max_query_time: '1m',
    ports: { http: 0, dns: 0, grpc: -1, grpc_tls: 0, sidecar_min_port: 21_001 },
  })
  await agent.reload()
  t.equal(await ttlOf('api'), 7)
  await t.rejects(ttlOf('web'), { code: 'ENOTFOUND' })
  t.match(await self(), { rack: 'r2' })
  const told = lines.map(line => JSON.parse(line) as { keys?: string[] }).flatMap(({ keys }) => keys ?? [])
  t.same(told.sort(), ['default_intention_policy', 'max_query_time', 'ports.sidecar_min_port and ports.sidecar_max_port'])
  writeFileSync(file, '{')
  await t.rejects(agent.reload())
  t.equal(await ttlOf('api'), 7, 'a file that cannot be read changes nothing')
})
