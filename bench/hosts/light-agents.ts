/**
 * Many agents of other hosts in one process: each joins, keeps its connection, reports its services and watches a DNS name, as a real one does, but
 * runs nothing. `main.ts` starts it and talks to it over IPC.
 */
import { randomUUID } from 'node:crypto'
import { request, Agent } from 'node:http'
import { Connection } from '../../src/agent/client/link/connection.ts'
import { RemoteNames } from '../../src/agent/client/dns/names.ts'
import { Membership } from '../../src/agent/client/link/membership.ts'
import { Reporter } from '../../src/agent/client/link/reporter.ts'
import { NameAwaited } from '../../src/agent/mesh/dns/names.ts'
import { systemClock } from '../../src/lib/clock.ts'
import { silentLogger } from '../../src/lib/log.ts'
import { Registry } from '../../src/lib/metrics.ts'
import { HealthCheck } from '../../src/mesh/catalog/check.ts'
import { Node } from '../../src/mesh/catalog/node.ts'
import { NodeService } from '../../src/mesh/catalog/service.ts'
import { internalApi, proxyNode } from '../../src/wire/proxies/internal-api.ts'
import { capabilityHeaders, ownCapabilities } from '../../src/wire/snapshots/proxy-capabilities.ts'

export interface Task {
  agents: number
  services: number
  port: number
  encryptKey: string
}

export type Order = { start: Task } | { changes: number }
/** `byPort`: how many agents are connected to each server. */
export type Report = { joinedMs: number } | { up: number; reported: number; byPort: Record<string, number> } | { changesMs: number[] }

interface Light {
  connection: Connection
  reporter: Reporter
  checks: HealthCheck[]
  lastReportMs: number
}

const logger = silentLogger()
const clock = systemClock
const lights: Light[] = []
const nameOf = (i: number) => `host-${i}`
/** Joining is paced, so that the machine measures the server and not a queue. */
const joiningAtOnce = 16

async function join(i: number, { port, encryptKey, services }: Task): Promise<Light> {
  const node = nameOf(i)
  const address = { host: '127.0.0.1', port }
  const membership = await Membership.open({
    applicant: { node, datacenter: 'dc1', nodeId: randomUUID(), domain: 'consul' },
    joinConfig: { addresses: [address], encryptKey: Buffer.from(encryptKey, 'base64'), caFiles: [] },
    directory: undefined,
    retryIntervalMs: 1000,
    maxAttempts: 10,
    clock,
    logger,
  })
  const connection = new Connection({
    addresses: () => membership.addresses,
    identity: () => membership.identity,
    seen: membership,
    clock,
    logger,
  })
  membership.follow(connection)
  const own = Array.from({ length: services }, (_, s) =>
    NodeService.parse({ id: `svc-${s}`, service: `svc-${(i + s) % 50}`, port: 8000 + s }),
  )
  const caller = NodeService.parse({ id: 'caller', service: 'caller', port: 7000 })
  const sidecar = NodeService.parse({
    id: 'caller-sidecar-proxy',
    service: 'caller-sidecar-proxy',
    kind: 'connect-proxy',
    port: 21000,
    proxy: {
      destinationServiceName: 'caller',
      destinationServiceId: 'caller',
      upstreams: [{ destinationName: 'svc-0', localBindPort: 5000 }],
    },
  })
  const target = NodeService.parse({
    id: 'target-sidecar-proxy',
    service: 'svc-0-sidecar-proxy',
    kind: 'connect-proxy',
    port: 21001,
    proxy: { destinationServiceName: 'svc-0', destinationServiceId: 'svc-0' },
  })
  const checked = i === 0 ? [target, ...own] : own
  const checks = checked.map(({ id, service }) =>
    HealthCheck.parse({
      node,
      checkId: `service:${id}`,
      name: 'alive',
      status: 'passing',
      serviceId: id,
      serviceName: service,
      type: 'ttl',
    }),
  )
  const all = i === 1 ? [...own, caller, sidecar] : i === 0 ? [...own, target] : own
  const light: Light = { connection, checks, lastReportMs: 0, reporter: undefined! }
  light.reporter = new Reporter({
    link: connection,
    epoch: 1,
    current: () => {
      light.lastReportMs = performance.now()
      const described = Node.parse({ id: membership.identity.nodeId, node, address: `10.${i >> 16}.${(i >> 8) & 255}.${i & 255}` })
      return { node: described, services: all.map(service => ({ service, token: '' })), checks: light.checks }
    },
    clock,
    logger,
  })
  await connection.open()
  await light.reporter.settled()
  const names = new RemoteNames({ link: connection, defaultToken: () => '', metrics: new Registry(), clock, logger })
  try {
    names.view({ onlyPassing: false, random: Math.random }).instances('service', `svc-${i % 50}`, '')
  } catch (error) {
    if (!(error instanceof NameAwaited)) throw error
  }
  return light
}

async function start(task: Task): Promise<void> {
  const beganMs = performance.now()
  let next = 0
  await Promise.all(
    Array.from({ length: joiningAtOnce }, async () => {
      while (next < task.agents) {
        const i = next++
        lights[i] = await join(i, task)
      }
    }),
  )
  tell({ joinedMs: performance.now() - beganMs })
  setInterval(() => {
    const up = lights.filter(({ connection }) => connection.isUp)
    const byPort: Record<string, number> = {}
    for (const { connection } of up) byPort[connection.server!.port] = (byPort[connection.server!.port] ?? 0) + 1
    tell({ up: up.length, reported: Math.min(...lights.map(each => each.lastReportMs)), byPort })
  }, 250)
}

/** How long a change of health on the first host takes to reach a proxy on the second. */
async function measureChanges(count: number): Promise<void> {
  const [first, second] = lights as [Light, Light]
  const agent = new Agent()
  agent.createConnection = () => second.connection.tunnel()
  const path = `${internalApi.snapshot('caller-sidecar-proxy')}?${proxyNode}=${nameOf(1)}`
  let seen: (() => void) | undefined
  await new Promise<void>((resolve, reject) => {
    const stream = request({ agent, path, headers: capabilityHeaders(ownCapabilities) }, answer => {
      resolve()
      answer.setEncoding('utf8')
      answer.on('data', (text: string) => {
        if (text.includes('"endpoints"')) seen?.()
      })
    })
    stream.on('error', reject)
    stream.end()
  })
  await new Promise(resolve => setTimeout(resolve, 1000))
  const changesMs: number[] = []
  for (let i = 0; i < count; i += 1) {
    const arrived = new Promise<void>(resolve => (seen = resolve))
    const beganMs = performance.now()
    const status = i % 2 === 0 ? 'critical' : 'passing'
    first.checks = first.checks.map((each, at) => (at === 0 ? { ...each, status } : each))
    first.reporter.changed()
    await arrived
    changesMs.push(performance.now() - beganMs)
    await new Promise(resolve => setTimeout(resolve, 50))
  }
  tell({ changesMs })
}

function tell(report: Report): void {
  process.send?.(report)
}

process.on('message', (order: Order) => {
  const work = 'start' in order ? start(order.start) : measureChanges(order.changes)
  work.catch((error: unknown) => {
    console.error(error)
    process.exit(1)
  })
})
