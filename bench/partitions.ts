/**
 * What admin partitions cost: an agent with 200 of them and 100 services in each, as a ratio to one with the same 20,000 services in the default partition.
 * ACLs are enforced, and each team has its own token in both. `--partitions`, `--services`, `--rounds`.
 */
import { setTimeout as delay } from 'node:timers/promises'
import { parseArgs } from 'node:util'
import { AgentUnderTest, compare, forEachOf } from './agent-under-test.ts'

const { values } = parseArgs({
  options: {
    partitions: { type: 'string', default: '200' },
    services: { type: 'string', default: '100' },
    rounds: { type: 'string', default: '5' },
  },
})
const [teams, services] = [Number(values.partitions), Number(values.services)]
const idleMs = 10_000

async function measure(isPartitioned: boolean): Promise<Record<string, number>> {
  const agent = await AgentUnderTest.start('dc1')
  const tokens: string[] = []
  /** Goes through the teams in turn, which is the worst order for caches. */
  const costOf = (work: (token: string, team: number, service: string) => Promise<unknown>) =>
    agent.cpuMs(() => forEachOf(teams * services, i => work(tokens[i % teams]!, i % teams, `service-${i}`)))
  const register = (Status: string) => (token: string, team: number, Service: string) => {
    const Check = { CheckID: Service, Name: 'alive', ServiceID: Service, Status }
    return agent.ask(
      'PUT',
      '/v1/catalog/register',
      { Node: `node-${team}`, Address: '10.0.0.1', Service: { Service, Port: 80 }, Check },
      token,
    )
  }
  const read = async (token: string, _team: number, service: string) => {
    if ((await agent.ask('GET', `/v1/health/service/${service}`, undefined, token)) === '[]') throw new Error(`${service} is missing`)
  }
  try {
    for (let team = 0; team < teams; team += 1) {
      const Partition = isPartitioned ? `team-${team}` : 'default'
      if (isPartitioned) await agent.ask('PUT', '/v1/partition', { Name: Partition })
      const Policies = [{ Name: isPartitioned ? 'partition-management' : 'global-management' }]
      tokens.push((JSON.parse(await agent.ask('PUT', '/v1/acl/token', { Partition, Policies })) as { SecretID: string }).SecretID)
    }
    const found: Record<string, number> = {}
    found['CPU to register all, ms'] = await costOf(register('passing'))
    found['CPU to read the health of each, ms'] = await costOf(read)
    found['CPU to change the health of each, ms'] = await costOf(register('warning'))
    found['memory after that, MiB'] = agent.memoryMiB
    await agent.cluster.restartAgent()
    found['CPU for a start, ms'] = await agent.cpuMs()
    await delay(idleMs)
    found['memory after a start, MiB'] = agent.memoryMiB
    return found
  } finally {
    await agent.stop()
  }
}

await compare([`${teams * services} services`, 'in one partition', `in ${teams}`], Number(values.rounds), measure)
