/** What users ask of an agent, through each interface. To time another operation, add a row. */
import { Resolver } from 'node:dns/promises'
import { viewsPath } from '../../src/wire/views/ui-views.ts'
import { exportsOf, intentionsOf, type Lab, type Side } from './lab.ts'

export interface Operation {
  name: string
  /** The agent that is asked, and whose CPU is counted. */
  side: Side
  /** Set if Consul has no such operation. */
  isOurs?: boolean
  /** The goal for the CPU time of the agent and the command. Without one, the goal is Consul's time. */
  goalMs?: number
  /** Runs before each round, and is not counted. */
  prepare?: (lab: Lab, round: number) => Promise<unknown>
  run: (lab: Lab, round: number) => Promise<unknown>
}

const get = (name: string, side: Side, path: string, more?: Partial<Operation>): Operation => ({
  name: `API: ${name}`,
  side,
  run: lab => lab.ask(side, 'GET', path),
  ...more,
})
const put = (name: string, entry: (round: number, lab: Lab) => object, more?: Partial<Operation>): Operation => ({
  name: `API: ${name}`,
  side: 'west',
  run: (lab, round) => lab.write(entry(round, lab)),
  ...more,
})
const command = (words: string, side: Side, more?: Partial<Operation>): Operation => ({
  name: `command: ${words}`,
  side,
  run: lab => lab.run(side, words),
  ...more,
})
/** A diagnosis exits with 1 here, because the lab runs no proxies. */
const diagnosis = (words: string, side: Side, more?: Partial<Operation>) =>
  command(words, side, { name: `command: ${words}, at ${side}`, isOurs: true, run: lab => lab.run(side, words, 1), ...more })
const whatif = (name: string, entry: object): Operation => ({
  name: `command: whatif of ${name}`,
  side: 'west',
  isOurs: true,
  goalMs: 500,
  run: lab => lab.run('west', `whatif ${lab.file(entry)}`),
})
/** A write invalidates the cached answers. */
const prepare: Operation['prepare'] = (lab, round) => lab.write(intentionsOf('s4', `caller-${round}`))
/** Each round has a key of its own, because the agent caches a view's response by its key. */
const view = (key: string, side: Side): Operation => ({
  name: `UI: ${key}, at ${side}`,
  side,
  isOurs: true,
  goalMs: 100,
  prepare,
  run(lab, round) {
    const unique = `:${key}${key.includes('?') ? '&' : '?'}round=${round}`
    return lab.ask(side, 'GET', `${viewsPath.slice('/v1/'.length)}?view=${encodeURIComponent(unique)}`)
  },
})

export function resolverOf(lab: Lab, side: Side): Resolver {
  const resolver = new Resolver({ timeout: 120_000, tries: 1, maxTimeout: 120_000 })
  resolver.setServers([`127.0.0.1:${lab.clusters[side].ports.dns}`])
  return resolver
}

export const operations: Operation[] = [
  get('scrape after a write', 'west', 'agent/metrics?format=prometheus', { isOurs: true, goalMs: 50, prepare }),
  {
    name: 'API: status after a write',
    side: 'west',
    isOurs: true,
    goalMs: 50,
    prepare,
    async run(lab) {
      // Like the command, this first asks for the problems, or the agent would answer from its last round.
      await lab.ask('west', 'GET', 'isthmus/traffic?causes&limit=1')
      await lab.ask('west', 'GET', 'isthmus/status')
    },
  },
  put("write one service's intentions", round => intentionsOf('s8', `caller-${round}`), { goalMs: 10 }),
  put('write proxy-defaults', round => ({ Kind: 'proxy-defaults', Name: 'global', Meta: { round: `${round}` } }), { goalMs: 20 }),
  put('export or withdraw one service', (round, { names }) => exportsOf(names.slice(0, round % 2 === 0 ? -1 : undefined)), { goalMs: 130 }),
  put('write service-defaults', round => ({ Kind: 'service-defaults', Name: 's12', MaxInboundConnections: 100 + round })),
  put('write a resolver', round => ({ Kind: 'service-resolver', Name: 's20', ConnectTimeout: `${round + 4}s` })),
  { name: 'API: register an instance', side: 'west', run: (lab, round) => lab.register({ Service: 's16', Port: 900 + round }) },
  get('read a peering', 'east', 'peering/west', { goalMs: 1 }),
  get('list the peerings', 'west', 'peerings'),
  get('list the services', 'west', 'catalog/services', { prepare }),
  // Consul 1.16 ignores the peer of this request.
  get("list a peer's services", 'east', 'catalog/services?peer=west', { isOurs: true }),
  get("health of a peer's service", 'east', 'health/service/s0?peer=west'),
  get('list the intentions', 'west', 'connect/intentions', { prepare }),
  get('list the entries of a kind', 'west', 'config/service-intentions', { prepare }),
  get('read a discovery chain', 'west', 'discovery-chain/s20'),
  get('save a snapshot', 'west', 'snapshot'),
  {
    name: "DNS: 100 names of a peer's services",
    side: 'east',
    async run(lab, round) {
      const resolver = resolverOf(lab, 'east')
      for (let at = 0; at < 100; at++) await resolver.resolve4(`s${(round * 100 + at) % (lab.names.length - 1)}.service.west.peer.consul`)
    },
  },
  command('config read -kind service-intentions -name s0', 'west', { name: 'command: config read', goalMs: 60 }),
  command('intention list', 'west'),
  command('catalog services', 'west'),
  command('peering read -name west', 'east'),
  diagnosis('status', 'west', { goalMs: 200, prepare }),
  diagnosis('check', 'west', { goalMs: 1000, prepare }),
  diagnosis('check', 'east', { goalMs: 1000, prepare }),
  diagnosis('why web@east s0', 'west', { goalMs: 200 }),
  diagnosis('top --once', 'west', { goalMs: 200, prepare }),
  diagnosis('drain --dry-run', 'west', { goalMs: 500 }),
  diagnosis('share', 'west', { goalMs: 500, prepare }),
  diagnosis('import', 'east', { goalMs: 500, prepare }),
  whatif('one denial', intentionsOf('s0', 'web', 'deny')),
  whatif('a denial on *', { Kind: 'service-intentions', Name: '*', Sources: [{ Name: '*', Action: 'deny' }] }),
  {
    name: 'command: share or unshare',
    side: 'west',
    isOurs: true,
    goalMs: 200,
    run: (lab, round) => lab.run('west', `${round % 2 === 0 ? 'share' : 'unshare'} s24 --with shop@east`, 1),
  },
  ...['services', 'partners', 'mesh', 'traffic?causes', 'topology?name=s0'].map(key => view(key, 'west')),
  ...['services', 'partners', 'peer?name=west'].map(key => view(key, 'east')),
]
