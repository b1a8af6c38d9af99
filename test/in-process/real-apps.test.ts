// Apps of express, fastify, Nest, ws and grpc-js, and clients of fetch, undici, axios and got, none of which knows of the mesh: in one cluster and into a peer,
// by ports and by names. NODE_BINS names further releases of Node, between colons. The packages of apps/ are installed into .build; without a registry, this is skipped.
import { execFile } from 'node:child_process'
import { cpSync, existsSync, readFileSync } from 'node:fs'
import { delimiter, join } from 'node:path'
import { promisify } from 'node:util'
import t from 'tap'
import { freePorts } from '../support/free-ports.ts'
import { loudly } from '../support/go-program.ts'
import { ClusterProcess, until } from '../support/processes.ts'
import { eastName, peer, westName } from '../support/scenes/two-clusters.ts'
import { Apps, passing, root, says, type App } from './scene.ts'

const run = promisify(execFile)
const [source, directory] = [join(root, 'test/in-process/apps'), join(root, '.build/apps')]
const nodes = [process.execPath, ...(process.env['NODE_BINS']?.split(delimiter) ?? [])]
const servers = { express: 'express.mjs', fastify: 'fastify.mjs', nest: 'nest.cjs', grpc: 'grpc.mjs' }
const names = Object.keys(servers) as (keyof typeof servers)[]

async function install(): Promise<string | undefined> {
  const lock = (folder: string) => readFileSync(join(folder, 'package-lock.json'), 'utf8')
  const isInstalled = existsSync(join(directory, 'node_modules/.package-lock.json')) && lock(directory) === lock(source)
  cpSync(source, directory, { recursive: true })
  if (isInstalled) return undefined
  return run('npm', ['ci', '--ignore-scripts', '--prefix', directory], { timeout: 180_000 }).then(
    () => undefined,
    () => 'npm cannot install express, fastify and the others: no real app was tested with the mesh in its process',
  )
}

const skip = loudly(await install())

for (const node of nodes) {
  t.test(`on Node ${(await run(node, ['--version'])).stdout.trim()}`, { skip }, async t => {
    const [east, west] = await Promise.all([ClusterProcess.startInsecure('east'), ClusterProcess.startInsecure('west')])
    const [inEast, inWest] = [new Apps(east, directory), new Apps(west, directory)]
    t.teardown(() => Promise.all([inEast.stop(), inWest.stop()]).then(() => Promise.all([east.stop(), west.stop()])))
    const [gatewayPort, ...ports] = (await freePorts(1 + 3 * names.length)) as [number, ...number[]]
    await peer({ east, west })
    const Services = names.map(Name => ({ Name, Consumers: [{ Peer: eastName }] }))
    await west.api('PUT', '/v1/config', { Kind: 'exported-services', Name: 'default', Services })
    await west.api('PUT', '/v1/config', {
      Kind: 'service-intentions',
      Name: '*',
      Sources: [{ Name: 'web', Peer: eastName, Action: 'allow' }],
    })
    const started: Record<string, App> = {}
    for (const Name of names) {
      const Port = ports.pop()!
      const Check = { TCP: `127.0.0.1:${Port}`, Interval: '1h' }
      await west.api('PUT', '/v1/config', { Kind: 'service-defaults', Name, Protocol: Name === 'grpc' ? 'grpc' : 'http' })
      await west.api('PUT', '/v1/agent/service/register', { Name, Port, Check, Connect: { SidecarService: {} } })
      started[Name] = await inWest.start(servers[Name], { service: Name, node, env: { PORT: String(Port) } })
    }
    await west.proxy('gateway', 'gateway', '--address', `127.0.0.1:${gatewayPort}`)
    // Long before the interval of their checks.
    for (const name of names) await passing(west, name)
    for (const name of names) {
      const imported = async () =>
        ((await east.api('GET', `/v1/health/connect/${name}?passing&peer=${westName}`)).json as unknown[]).length > 0
      await until(`${name} is imported`, imported)
    }

    for (const [cluster, apps, DestinationPeer] of [
      [west, inWest, ''],
      [east, inEast, westName],
    ] as const) {
      const Upstreams = names.map(DestinationName => ({ DestinationName, DestinationPeer, LocalBindPort: ports.pop()! }))
      await cluster.api('PUT', '/v1/agent/service/register', { Name: 'web', Connect: { SidecarService: { Proxy: { Upstreams } } } })
      const domain = `virtual${DestinationPeer && `.${DestinationPeer}`}.consul`
      const hosts = Upstreams.map(({ DestinationName: name, LocalBindPort: port }) => [name, [`127.0.0.1:${port}`, `${name}.${domain}:80`]])
      const client = await apps.start('client.mjs', { service: 'web', node, args: [JSON.stringify(Object.fromEntries(hosts))] })
      await says(client, /^done$/)
      const where = DestinationPeer ? 'into a peer' : 'in the cluster'
      t.same(
        Object.keys(await client.connections()),
        ['outbound memory'],
        `${where}, the listeners of the upstreams have counted no connection`,
      )
      client.child.stdin!.end()
      t.equal(await client.ended(), 0)
      t.same(
        [
          client.lines().length,
          client
            .log()
            .split('\n')
            .filter(line => !line.endsWith(': true')),
        ],
        [20, ['done', '']],
        where,
      )
    }

    const ends = await Promise.all(
      names.map(async name => {
        const app = started[name]!
        const connections = Object.keys(await app.connections())
        app.child.kill('SIGTERM')
        return [name, connections, await app.ended(), app.log()]
      }),
    )
    t.same(ends, [
      ['express', ['inbound memory'], 0, ''],
      ['fastify', ['inbound memory'], 0, ''],
      ['nest', ['inbound memory'], 'SIGTERM', ''],
      ['grpc', ['inbound socket'], 0, ''],
    ])
  })
}
