// The audit log of two servers on etcd, and of a client agent that relays requests.
import { join } from 'node:path'
import t from 'tap'
import { startAgent } from '../../../../src/agent/agent.ts'
import { Closing } from '../../../../src/lib/closing.ts'
import { silentLogger } from '../../../../src/lib/log.ts'
import { auditPath, claimedUserHeader, type AuditRecord } from '../../../../src/wire/views/audit.ts'
import { quickElection, skipWithoutEtcd as skip, startEtcd } from '../../../support/etcd.ts'
import { freePorts } from '../../../support/free-ports.ts'
import { call, until } from '../../../support/processes.ts'

t.test('all agents show the same log, with the origin of each change', { skip }, async t => {
  const closing = new Closing()
  t.teardown(() => closing.close())
  const { endpoints } = closing.keep(await startEtcd({ flags: quickElection }), each => each.close())
  const dir = t.testdir()
  const start = async (node_name: string, more: object) => {
    const common = {
      node_name,
      secure: false,
      bind_addr: '127.0.0.1',
      data_dir: join(dir, node_name),
      encrypt: Buffer.alloc(32, 1).toString('base64'),
    }
    const agent = await startAgent({ settings: { ...common, ...more } }, { logger: silentLogger() })
    return Number(new URL(closing.keep(agent, each => each.close()).httpUrl).port)
  }
  const nodePorts = await freePorts(2)
  const ports = { http: 0, dns: -1, grpc: -1 }
  const agents: number[] = []
  for (const [i, server] of nodePorts.entries())
    agents.push(await start(`s${i}`, { server: true, store: { etcd: { endpoints } }, ports: { ...ports, grpc_tls: 0, server } }))
  const host = await start('host', { server: false, retry_join: [`127.0.0.1:${nodePorts[1]}`], ports })
  agents.push(host)
  await until(
    'a peering',
    async () => (await call(host, '/v1/peering/token', { method: 'POST', body: { PeerName: 'east' } })).status === 200,
  )
  const write = (i: number) =>
    call(agents[i % 3]!, '/v1/config', {
      method: 'PUT',
      headers: { [claimedUserHeader]: 'ann' },
      body: { Kind: 'service-defaults', Name: 'api', Meta: { i: `${i}` } },
    })
  await Promise.all(Array.from({ length: 15 }, (_, i) => write(i)))
  const [log = [], ...others] = await Promise.all(agents.map(async port => (await call(port, auditPath)).json as AuditRecord[]))
  t.same(others, [log, log])
  t.has(
    log.find(each => each.Kind === 'node'),
    { Name: 'host', Actor: { From: '127.0.0.1', Request: 'join' } },
  )
  t.has(
    log.find(each => each.Kind === 'peering'),
    { Actor: { From: 'node host' } },
  )
  const writes = log.filter(each => each.Name === 'api')
  t.same(
    writes.map(each => each.Before),
    [undefined, ...writes.slice(0, 14).map(each => each.After)],
  )
  t.same([...new Set(writes.map(each => each.Actor.ClaimedUser))], ['ann'], 'relays pass on the claimed user')
  const origins = writes.map(each => `${Number((each.After as { Meta: { i: string } }).Meta.i) % 3} ${each.Actor.From}`)
  t.same([...new Set(origins)].sort(), ['0 127.0.0.1', '1 127.0.0.1', '2 node host'])
})
