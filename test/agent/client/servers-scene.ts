/** Agents that join several servers of one cluster over real sockets. */
import type { Test } from 'tap'
import { Connection } from '../../../src/agent/client/link/connection.ts'
import { Membership } from '../../../src/agent/client/link/membership.ts'
import { systemClock } from '../../../src/lib/clock.ts'
import { createLogger, silentLogger } from '../../../src/lib/log.ts'
import { severalServers, type OneOfSeveral } from '../../support/scenes/several-servers.ts'
import { eventually } from '../../support/until.ts'

export const addressOf = ({ parts }: OneOfSeveral) => `127.0.0.1:${parts.nodes.port}`

/** An agent without services. */
export async function join(t: Test, token: string, node = 'app-1', directory?: string) {
  const log: string[] = []
  const membership = await Membership.open({
    applicant: { node, datacenter: undefined, nodeId: '', domain: 'consul' },
    joinConfig: { addresses: [], caFiles: [], token },
    directory,
    retryIntervalMs: 1000,
    maxAttempts: 1,
    clock: systemClock,
    logger: silentLogger(),
  })
  const connection = new Connection({
    addresses: () => membership.addresses,
    identity: () => membership.identity,
    seen: membership,
    clock: systemClock,
    logger: createLogger({ stream: { write: (line: string) => void log.push(line) } }),
  })
  await connection.open()
  t.teardown(() => {
    connection.close()
    membership.close()
  })
  const server = () => (connection.isUp ? `${connection.server?.host}:${connection.server?.port}` : undefined)
  return { membership, connection, server, log }
}

export async function start(t: Test, names: readonly string[], options?: Parameters<typeof severalServers>[0]) {
  const cluster = await severalServers(options)
  t.teardown(() => cluster.close())
  const servers: OneOfSeveral[] = []
  for (const name of names) servers.push(await cluster.start(name))
  await eventually(() => servers.every(({ parts }) => parts.servers.list().value.filter(each => each.nodePort > 0).length === names.length))
  return { cluster, servers }
}
