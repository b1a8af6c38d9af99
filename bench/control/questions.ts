/** A catalog, and the questions about it with which agents are measured. */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { until } from '../../test/support/processes.ts'
import { runOn, which } from '../machine/programs.ts'
import { loadHttp } from '../path/load.ts'

export interface CatalogSize {
  services: number
  instances: number
}

export interface Question {
  name: string
  /** Sends queries for this many seconds and returns the number of responses. */
  ask(ports: { http: number; dns: number }, seconds: number, directory: string): Promise<number>
}

/** Registers passing instances of services, each on its own node. */
export async function fill(
  api: (method: string, path: string, body?: unknown) => Promise<unknown>,
  { services, instances }: CatalogSize,
): Promise<void> {
  for (let i = 0; i < services; i++) {
    for (let n = 0; n < instances; n++) {
      const Service = { ID: `service-${i}`, Service: `service-${i}`, Port: 8000 + n }
      const Check = { Name: 'alive', CheckID: `service-${i}`, ServiceID: `service-${i}`, Status: 'passing' }
      await api('PUT', '/v1/catalog/register', { Node: `node-${n}`, Address: `10.0.0.${n + 1}`, Service, Check })
    }
  }
  const last = `/v1/health/service/service-${services - 1}?passing`
  await until('the catalog is there', async () => ((await api('GET', last)) as unknown[]).length === instances)
}

export function questions({ services }: CatalogSize, absent: (name: string, reason: string) => void): Question[] {
  const health: Question[] = [
    {
      name: 'GET /v1/health/service/X?passing',
      async ask({ http }, seconds, directory) {
        const { requests, errors } = await loadHttp(
          { port: http, path: '/v1/health/service/service-0?passing', seconds, connections: 16 },
          directory,
        )
        if (errors > 0) throw new Error(`${errors} errors in ${requests} requests`)
        return requests
      },
    },
  ]
  const dnsperf = which('dnsperf')
  if (dnsperf !== undefined) return [...['A', 'SRV'].map(type => dnsQuestion(dnsperf, type, services)), ...health]
  absent('DNS', 'install dnsperf')
  return health
}

function dnsQuestion(dnsperf: string, type: string, services: number): Question {
  return {
    name: `DNS ${type}`,
    async ask({ dns }, seconds, directory) {
      const path = join(directory, `queries-${type}`)
      writeFileSync(path, Array.from({ length: services }, (_, i) => `service-${i}.service.consul ${type}\n`).join(''))
      const args = ['-s', '127.0.0.1', '-p', String(dns), '-d', path, '-l', String(seconds), '-c', '8', '-q', '100', '-e']
      const { stdout, stderr } = await runOn('load', dnsperf, args)
      const answered = Number(/Queries completed:\s+(\d+)/.exec(stdout)?.[1] ?? 0)
      const good = Number(/NOERROR (\d+)/.exec(stdout)?.[1] ?? 0)
      if (answered === 0 || good < answered) throw new Error(`dnsperf: ${good} good answers of ${answered}: ${stderr || stdout}`)
      return answered
    },
  }
}
