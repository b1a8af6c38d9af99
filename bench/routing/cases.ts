/** The ways in which instances and clusters misbehave while they pass their health checks. Each case returns a percentage of the calls. */
import { sleep } from '../wan/network.ts'
import { api } from '../wan/paths.ts'
import type { Cluster } from './cluster.ts'
import { instanceOf, upstreams, westInstances, type Lab } from './lab.ts'
import { callsPerSecond, users, type Call } from './load.ts'
import type { Fault } from './protocols.ts'

export interface Case {
  what: string
  /** The percentage that isthmus must reach. */
  goal: number
  run(lab: Lab): Promise<number>
}

const faultSeconds = 20
const weights = [1, 1, 2, 4]

const percent = (calls: Call[], test: (call: Call, index: number) => boolean) => (100 * calls.filter(test).length) / calls.length
const succeeded = (calls: Call[]) => percent(calls, ({ instance }) => instance !== undefined)
const shares = (calls: Call[]) => westInstances.map(id => percent(calls, ({ instance }) => instance === id))
const resolver = (cluster: Cluster, fields: object, Name = 'api') => cluster.configure({ Kind: 'service-resolver', Name, ...fields })

/** A good call succeeds within 250 ms, plus the three round trips of a new connection. */
async function goodCalls(lab: Lab, port: number, faults: Record<string, Fault>): Promise<number> {
  await lab.restart(port)
  await lab.setFaults(faults)
  return percent(await lab.load(port, faultSeconds), ({ instance, ms }) => instance !== undefined && ms < 250 + 3 * lab.setting.rtt)
}

/** Splits the calls evenly while `run` lasts. Consul's splits cannot name a peer, so they name the redirects `api-west` and `api-north`. */
async function withSplit(lab: Lab, services: [string, string], run: () => Promise<number>): Promise<number> {
  for (const Peer of ['west', 'north']) await resolver(lab.east, { Redirect: { Service: 'api', Peer } }, `api-${Peer}`)
  await lab.east.configure({ Kind: 'service-splitter', Name: 'api', Splits: services.map(Service => ({ Weight: 50, Service })) })
  const result = await run()
  await api(lab.east.site, 'DELETE', '/v1/config/service-splitter/api')
  return result
}

/** Makes north the only standby of the local instance, and then starts the faults. */
async function startWithStandby(lab: Lab, faults: Record<string, Fault>): Promise<void> {
  await resolver(lab.east, { Failover: { '*': { Targets: [{ Peer: 'north' }] } } })
  await lab.restart(upstreams.own)
  await lab.setFaults(faults)
}

async function withFailover(lab: Lab, faults: Record<string, Fault>): Promise<number> {
  await resolver(lab.east, { Failover: { '*': { Targets: [{ Peer: 'north' }, { Peer: 'west' }] } } })
  if (faults['e0'] === undefined) await lab.east.mark('e0', 'fail')
  return goodCalls(lab, upstreams.own, faults)
}

export const cases = {
  'late-sidecar': {
    what: "One of four sidecars starts late: the smallest instance's share",
    goal: 18,
    async run(lab) {
      await lab.west.site.kill('w1')
      await lab.restart(upstreams.west)
      await lab.west.startSidecar('w1')
      return Math.min(...shares((await lab.load(upstreams.west, 25)).slice(-10 * callsPerSecond)))
    },
  },
  'slow-instance': {
    what: 'One of four instances is slow, with `least_request`',
    goal: 90,
    async run(lab) {
      await resolver(lab.west, { LoadBalancer: { Policy: 'least_request' } })
      return goodCalls(lab, upstreams.west, { w0: 'slow' })
    },
  },
  'hung-instance': { what: 'One of four instances hangs', goal: 93, run: lab => goodCalls(lab, upstreams.west, { w0: 'hangs' }) },
  sticky: {
    what: "`ring_hash`: calls that reach their user's instance",
    goal: 100,
    async run(lab) {
      await resolver(lab.west, { LoadBalancer: { Policy: 'ring_hash', HashPolicies: [{ Field: 'header', FieldValue: 'x-user' }] } })
      await lab.restart(upstreams.west)
      const calls = await lab.load(upstreams.west, 6)
      return percent(calls, ({ instance }, index) => instance !== undefined && instance === calls[index % users]!.instance)
    },
  },
  weights: {
    what: `Weights of ${weights.join(', ')}: calls that follow them`,
    goal: 95,
    async run(lab) {
      for (const [index, id] of westInstances.entries()) await lab.west.register({ ...instanceOf(id), weight: weights[index]! })
      await lab.restart(upstreams.west)
      const found = shares(await lab.load(upstreams.west, 10))
      for (const id of westInstances) await lab.west.register(instanceOf(id))
      const total = weights.reduce((sum, weight) => sum + weight)
      return found.reduce((sum, share, index) => sum + Math.min(share, (100 * weights[index]!) / total), 0)
    },
  },
  'failing-peer': { what: 'The first peer fails its calls', goal: 97, run: lab => withFailover(lab, { n0: 'errors' }) },
  'hung-peer': { what: 'The first peer hangs', goal: 85, run: lab => withFailover(lab, { n0: 'hangs' }) },
  'failing-here': { what: 'The local instance fails its calls', goal: 97, run: lab => withFailover(lab, { e0: 'errors' }) },
  'failing-here-tuned': {
    what: 'The same, with `MaxEjectionPercent = 100`',
    goal: 97,
    async run(lab) {
      const PassiveHealthCheck = { MaxFailures: 5, MaxEjectionPercent: 100 }
      await lab.east.configure({ Kind: 'service-defaults', Name: 'web', UpstreamConfig: { Defaults: { PassiveHealthCheck } } })
      return withFailover(lab, { e0: 'errors' })
    },
  },
  'active-active': {
    what: 'One of two peers in a split fails its calls',
    goal: 97,
    run: lab => withSplit(lab, ['api-west', 'api-north'], () => goodCalls(lab, upstreams.own, { n0: 'errors' })),
  },
  'brief-fault': {
    what: 'A split at 80% load: one leg fails for one second',
    goal: 98,
    run: lab =>
      withSplit(lab, ['api', 'api-north'], async () => {
        const capacities = { e0: { callsPerSecond: 40 }, n0: { callsPerSecond: 40 } }
        await lab.restart(upstreams.own)
        await lab.setFaults(capacities)
        const calls = lab.load(upstreams.own, 80, () => 64)
        await sleep(5)
        await lab.setFaults({ ...capacities, e0: 'errors' })
        await sleep(1)
        await lab.setFaults(capacities)
        return succeeded(await calls)
      }),
  },
  'small-standby': {
    what: 'The first cluster sheds bursts, and the standby is small',
    goal: 77,
    async run(lab) {
      await startWithStandby(lab, { e0: { callsPerSecond: 70, maxWaitMs: 200 }, n0: { callsPerSecond: 15, maxWaitMs: 200 } })
      return succeeded(await lab.load(upstreams.own, 40, seconds => (seconds % 4 < 1 ? 130 : 30)))
    },
  },
  'rare-caller': {
    what: 'One GET every 21 s, and the first target fails its calls',
    goal: 95,
    async run(lab) {
      await startWithStandby(lab, { e0: 'errors' })
      // These calls reveal the fault, and are not counted.
      await lab.load(upstreams.own, 1)
      await sleep(21)
      return succeeded(await lab.load(upstreams.own, 64, () => 1 / 21))
    },
  },
} satisfies Record<string, Case>

export type CaseName = keyof typeof cases

/** Runs a case, and then undoes its faults and settings. */
export async function runCase(lab: Lab, name: CaseName): Promise<number> {
  const result = await cases[name].run(lab)
  await lab.setFaults({})
  await Promise.all([resolver(lab.east, {}), resolver(lab.west, {}), lab.east.configure({ Kind: 'service-defaults', Name: 'web' })])
  await lab.east.mark('e0', 'pass')
  return result
}
