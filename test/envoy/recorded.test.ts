// What Envoys got from Consul 1.16 in 13 set-ups, compared member by member with what agents send for the same set-ups. It needs no Envoy.
// test/golden/envoy/set-ups.json has the dynamic resources of their config dumps, each once, and their indexes for each proxy.
import { readFileSync } from 'node:fs'
import t from 'tap'
import { until } from '../support/until.ts'
import { resourcesOf, type Resources } from './recorded-client.ts'
import { membersOf, reduced } from './recorded-members.ts'
import { explains, reasons, type Difference } from './recorded-reasons.ts'
import { startSetUps } from './recorded-set-ups.ts'

t.setTimeout(600_000)

const recorded = JSON.parse(readFileSync('test/golden/envoy/set-ups.json', 'utf8')) as {
  proxies: Record<string, number[]>
  resources: Resources
}
const rows = Object.values(reasons).flat()
const rowsFor = (difference: Difference) => rows.filter(row => explains(row, difference))
const differs = ({ consul, ours }: Difference) => consul !== ours
const unexplained = (members: Difference[]) => members.filter(each => differs(each) && rowsFor(each).length === 0)

t.test('an Envoy gets what it got from Consul, but for the listed reasons', async t => {
  const { dc1, dc2, setUps, hostOf } = await startSetUps(t)
  const trustDomains: Record<string, string> = {}
  for (const { cluster } of [dc1, dc2])
    trustDomains[cluster.datacenter] = ((await cluster.api('GET', '/v1/connect/ca/roots')).json as { TrustDomain: string }).TrustDomain
  const compared = new Map<string, Difference[]>()

  for (const setUp of setUps) {
    const { name, requests } = setUp
    const requestsOf = (id: string) => (id === 'api-sidecar' && requests ? requests : [{ path: '/' }])
    await setUp.build()
    for (const [proxy, indexes] of Object.entries(recorded.proxies).filter(([each]) => each.slice(0, 2) === name.slice(0, 2))) {
      const id = proxy.slice(3)
      const consul = membersOf(
        indexes.map(i => recorded.resources[i]!),
        requestsOf(id),
      )
      const compare = async () => {
        const ours = membersOf(reduced(await resourcesOf(hostOf(id).grpcPort, id), trustDomains), requestsOf(id))
        const paths = new Set([...consul.keys(), ...ours.keys()])
        const members = [...paths].map(path => ({ at: `${proxy} ${path}`, consul: consul.get(path), ours: ours.get(path) }))
        compared.set(proxy, members)
        return unexplained(members).length === 0
      }
      // A change takes a moment to cross the peering. After a failure, the others are reported without a long wait.
      await until(proxy, compare, t.passing() ? undefined : 1000, 200).catch((error: Error) => t.comment(error.message))
      t.same(unexplained(compared.get(proxy)!), [], `${name}: ${id}`)
    }
  }

  t.same([...compared.keys()], Object.keys(recorded.proxies), 'every recorded proxy is compared')
  const members = [...compared.values()].flat()
  const needed = new Set(
    members
      .filter(differs)
      .map(rowsFor)
      .flatMap(found => (found.length === 1 ? found : [])),
  )
  t.same(
    rows.filter(row => !needed.has(row)),
    [],
    'every row is the only one for some difference',
  )
  const decisions = members.filter(({ at }) => at.includes('.decision['))
  const count = (all: Difference[]) => `${all.length}, of which ${all.filter(differs).length} differ`
  t.comment(
    `proxies: ${compared.size}; members: ${count(members)}; decisions among them: ${count(decisions)}; reasons: ${Object.keys(reasons).length}`,
  )
})
