/** Follows docs/move-from-consul.md with its own blocks, to isthmus and back, while the apps call each other. It runs in a network of its own. */
import { once } from 'node:events'
import { readFileSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { inOwnNetwork, Network } from '../../servers/network.ts'
import { temporaryDirectory } from '../../support/temporary-directory.ts'
import { until, within } from '../../support/until.ts'
import type { Calls } from './apps.ts'
import { consulUnit, ConsulDatacenter, envoyFlags, type Machine } from './datacenter.ts'

const self = fileURLToPath(import.meta.url)

export interface Move {
  to: string
  steps: { name: string; beganMs: number; endedMs: number }[]
  sent: number
  failed: string[]
  /** TCP connections that Envoys closed when the guide says that they do. These are not in `failed`. */
  closed: number
  /** The nodes with a healthy sidecar afterwards, at the cluster that is left and at the other one. */
  nodes: { left: string[]; entered: string[] }
  /** The config entries of both clusters afterwards. */
  entries: unknown[]
}

export interface Findings {
  moves: Move[]
  /** The config entries at the start. */
  entries: unknown
  /** Envoys beside the apps that have ended. */
  ended: string[]
}

/** `onProgress` is told of each step. */
export async function moveThereAndBack(onProgress: (text: string) => void): Promise<Findings> {
  const directory = temporaryDirectory('move')
  const code = await inOwnNetwork(self, [directory], onProgress)
  if (code !== 0) throw new Error(`the move ended with ${code}`)
  return JSON.parse(readFileSync(join(directory, 'findings.json'), 'utf8')) as Findings
}

function block(beginning: string): string {
  const blocks = [...readFileSync('docs/move-from-consul.md', 'utf8').matchAll(/^```sh\n([^]*?)^```/gm)].map(match => match[1]!)
  const found = blocks.find(each => each.startsWith(beginning))
  if (found === undefined) throw new Error(`no block of the page begins with ${beginning}`)
  return found
}

/** Stands in for systemd: `systemctl enable|disable --now UNIT` asks this process. */
async function serveUnits(datacenter: ConsulDatacenter, address: string, hosts: Machine[], SERVER: string): Promise<void> {
  const units: Record<string, string> = { consul: consulUnit, isthmus: block('isthmus agent') }
  const server = createServer((request, answer) => {
    const [, verb, unit] = request.url!.split('/') as [string, string, string]
    const host = hosts.find(each => each.address === request.socket.remoteAddress)!
    if (verb === 'enable') host.start(unit, units[unit]!, { SERVER })
    void Promise.resolve(verb === 'disable' && host.programs.get(unit)!.stop()).then(() => answer.end())
  })
  await once(server.listen(7000, address), 'listening')
  datacenter.command('systemctl', `exec curl -sSf http://${address}:7000/$1/$3`)
}

async function entriesOf(datacenter: ConsulDatacenter, server: Machine): Promise<unknown> {
  const kinds = ['service-resolver', 'service-intentions', 'exported-services']
  const lists = await Promise.all(kinds.map(kind => datacenter.api<{ ConnectTimeout?: string }[]>(server, 'GET', `config/${kind}`)))
  // The resolvers of `bridge.sh prepare` stay.
  const own = lists.flat().filter(each => each.ConnectTimeout !== '5s')
  return JSON.parse(JSON.stringify(own), (key, value: unknown) => (/Index$|^Legacy|^Hash$/.test(key) ? undefined : value))
}

async function nodesOf(datacenter: ConsulDatacenter, server: Machine): Promise<string[]> {
  const of = (app: string) => datacenter.api<{ Node: { Node: string } }[]>(server, 'GET', `health/connect/${app}?passing`)
  return [...new Set((await Promise.all(['web', 'api', 'db'].map(of))).flat().map(({ Node }) => Node.Node))].sort()
}

async function main(directory: string): Promise<Findings> {
  const network = new Network()
  const datacenter = new ConsulDatacenter(network, directory)
  const { token } = datacenter
  const { server: consul, hosts } = await datacenter.start()
  const isthmus = await datacenter.server('isthmus-server')
  await serveUnits(datacenter, network.own[0], hosts, isthmus.address)
  for (const name of ['copy.sh', 'bridge.sh', 'swap.sh'])
    writeFileSync(join(directory, name), readFileSync(`examples/move-from-consul/${name}`))
  const Rules = `mesh = "write"\nservice "mesh-gateway" { policy = "write" }\nservice_prefix "" { policy = "read" }\nnode_prefix "" { policy = "read" }`
  await datacenter.api(consul, 'PUT', 'acl/policy', { Name: 'gateway', Rules })
  const gatewayToken = await datacenter.newToken(consul, { Policies: [{ Name: 'gateway' }] })
  const entries = await entriesOf(datacenter, consul)
  const callers = hosts.filter(host => host.programs.has('envoy-web'))
  for (const host of callers) host.programs.get('apps')!.child.kill('SIGUSR2')

  const startGateway = async (server: Machine, command: string) => {
    server.start('gateway', command, { ADDRESS: server.address, CONSUL_HTTP_TOKEN: gatewayToken })
    const healthy = () => datacenter.api<unknown[]>(server, 'GET', 'health/service/mesh-gateway?passing')
    await until(`the gateway of ${server.name} is healthy`, async () => (await healthy()).length > 0, 60_000, 200)
  }

  const move = async (from: Machine, to: Machine, swap: string): Promise<Move> => {
    const steps: Move['steps'] = []
    const step = async (name: string, work: () => Promise<unknown>) => {
      const beganMs = Date.now()
      await within(name, work(), 120_000)
      steps.push({ name, beganMs, endedMs: Date.now() })
      console.log(`${new Date(beganMs).toISOString()} to ${to.name}, ${name}: ${((Date.now() - beganMs) / 1000).toFixed(1)} s`)
    }
    const env = { OLD: `http://${from.address}:8500`, NEW: `http://${to.address}:8500`, OLD_TOKEN: token, NEW_TOKEN: token }
    if (to === isthmus)
      await step('1. server', () => {
        isthmus.start('isthmus', block('isthmus validate'))
        return until('the new server answers', () => datacenter.api(isthmus, 'GET', 'acl/tokens'), 60_000, 200)
      })
    await step('2. copy', () => isthmus.run('bash copy.sh', env))
    await step('3. gateways', () =>
      Promise.all([
        startGateway(consul, `${block('consul connect envoy').trim()} ${envoyFlags}`),
        startGateway(isthmus, block('isthmus gateway')),
      ]),
    )
    await step('4. peering', () => isthmus.run(block('isthmus peering generate-token'), env))
    // A draining Envoy closes a connection at a response, with a chance that grows with time. Those here are busy, and gone after 30 s.
    const bridge = block('bash bridge.sh prepare').replace('sleep 600', to === isthmus ? 'sleep 30' : '')
    await step('5. bridge', () => isthmus.run(bridge, env))
    for (const host of hosts) await step(`6. ${host.name}`, () => host.run(block(swap), { CONSUL_HTTP_TOKEN: token, DRAIN: '3' }))
    await step('7. removal', async () => {
      await isthmus.run(block('bash bridge.sh remove'), env)
      await Promise.all([from, to].map(server => server.programs.get('gateway')!.stop()))
    })
    const nodes = { left: await nodesOf(datacenter, from), entered: await nodesOf(datacenter, to) }
    const after = [await entriesOf(datacenter, from), await entriesOf(datacenter, to)]
    return { to: to.name.replace('-server', ''), steps, sent: 0, failed: [], closed: 0, nodes, entries: after }
  }

  const moves = [await move(consul, isthmus, 'bash swap.sh consul isthmus'), await move(isthmus, consul, 'bash swap.sh isthmus consul')]
  const ended = hosts.flatMap(({ name, programs }) =>
    [...programs]
      .filter(([program, { child }]) => program.startsWith('envoy-') && (child.exitCode ?? child.signalCode) !== null)
      .map(([program]) => `${name} ${program}`),
  )
  await Promise.all(callers.map(host => count(host, moves)))
  return { moves, entries, ended }
}

/** Envoys close TCP connections when isthmus revokes the bridge. On a slow machine, the drain time of step 5 also ends during the test. */
function isExpectedClose({ atMs, what }: Calls['failed'][number], toIsthmus: Move): boolean {
  const step = (name: string) => toIsthmus.steps.find(each => each.name === name)!
  if (!/^TCP.*: (?:closed|.*ECONNRESET)$/.test(what)) return false
  if (what.includes('kept all the time') && atMs >= step('5. bridge').beganMs + 600_000) return true
  const { beganMs, endedMs } = step('7. removal')
  return beganMs <= atMs && atMs <= endedMs + 2000
}

/** Ends the calls of a host, and adds each to the move and the step in which it began. */
async function count(host: Machine, moves: Move[]): Promise<void> {
  const { child } = host.programs.get('apps')!
  let said = ''
  child.stdout!.on('data', (chunk: Buffer) => (said += chunk.toString()))
  child.kill()
  await once(child, 'close')
  const { sent, failed } = JSON.parse(said) as Calls
  const moveAt = (atMs: number) => moves.findLast(({ steps }) => steps[0]!.beganMs <= atMs) ?? moves[0]!
  for (const atMs of sent) moveAt(atMs).sent += 1
  for (const { atMs, what } of failed) {
    const step = moveAt(atMs).steps.findLast(({ beganMs }) => beganMs <= atMs)
    if (isExpectedClose({ atMs, what }, moves[0]!)) moveAt(atMs).closed += 1
    else moveAt(atMs).failed.push(`${new Date(atMs).toISOString()} in ${step?.name}, from ${host.name}: ${what}`)
  }
}

if (process.argv[1] === self) {
  const directory = process.argv[2]!
  writeFileSync(join(directory, 'findings.json'), JSON.stringify(await main(directory)))
  process.exit(0)
}
