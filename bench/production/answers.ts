/** What programs ask their client agent. The CPU time is that of all agents of the cluster, and of etcd. */
import { fill, questions } from '../control/questions.ts'
import { cpuMicros } from '../machine/process.ts'
import { quantile } from '../path/statistics.ts'
import { measureHealthChanges, registerInstances } from '../servers/health.ts'
import { measureWrites } from '../servers/writes.ts'
import type { ProductionCluster } from './cluster.ts'

export const catalog = { services: 100, instances: 5 }
const writers = 32
const changes = 10

export interface Figure {
  what: string
  unit: string
  value: number
}

/** The helpers of `bench:servers` ask its client agents. */
const throughClients = ({ servers, clients, ports }: ProductionCluster) => ({ ...servers, servers: clients, http: ports.http })

export async function prepareAnswers(cluster: ProductionCluster): Promise<void> {
  await fill((method, path, body) => cluster.api(method, path, body), catalog)
  await registerInstances(throughClients(cluster))
}

export async function measureAnswers(
  cluster: ProductionCluster,
  wish: { seconds: number; directory: string; missing: (name: string, reason: string) => void },
): Promise<Figure[]> {
  const { seconds, directory, missing } = wish
  const clients = throughClients(cluster)
  const cpu = () => cluster.processes.reduce((sum, { pid }) => sum + cpuMicros(pid), 0)
  const costOf = async (what: string, work: () => Promise<number>): Promise<Figure> => {
    const before = cpu()
    const count = await work()
    return { what, unit: 'µs', value: (cpu() - before) / count }
  }
  const figures: Figure[] = []
  for (const question of questions(catalog, missing))
    figures.push(await costOf(`all agents: ${question.name}`, () => question.ask(cluster.ports, seconds, directory)))
  return [
    ...figures,
    await costOf(`all agents: a KV write, ${writers} writers`, async () => (await measureWrites(clients, writers, seconds)).count),
    { what: 'time of a KV write, 1 writer, p50', unit: 'ms', value: (await measureWrites(clients, 1, seconds)).latencyMs.p50 },
    {
      what: 'time from a change of health to a blocking query on another host, p50',
      unit: 'ms',
      value: quantile(await measureHealthChanges(clients, changes), 0.5),
    },
  ]
}
