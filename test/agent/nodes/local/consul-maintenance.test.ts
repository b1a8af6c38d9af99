/** A client that starts on the data directory of a Consul client continues its maintenance modes, once for each migration. */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { pino } from 'pino'
import t from 'tap'
import { startAgent } from '../../../../src/index.ts'
import { freePorts } from '../../../support/free-ports.ts'
import { until } from '../../../support/until.ts'

const encrypt = Buffer.alloc(32, 7).toString('base64')
const checkFile = (CheckID: string, ServiceID: string, Notes: string) =>
  JSON.stringify({ Check: { Node: 'app', CheckID, ServiceID, Notes, Status: 'critical' }, ChkType: null, Token: '', Source: 'local' })

t.test('a drained service and a drained node stay so until they are released', async t => {
  const checks = {
    a: checkFile('_service_maintenance:api', 'api', 'bad disk'),
    b: '{"Check":',
    c: checkFile('_node_maintenance', '', 'new kernel'),
    d: checkFile('_service_maintenance:by-api', 'by-api', ''),
    e: checkFile('service:by-api', 'by-api', ''),
    state: {},
  }
  const data_dir = t.testdir({ serf: {}, checks })
  const [port] = (await freePorts(1)) as [number]
  const ports = { http: 0, dns: -1, grpc: -1, grpc_tls: -1 }
  const server = await startAgent({
    dev: true,
    settings: { log_level: 'err', encrypt, node_name: 'srv', ports: { ...ports, server: port } },
  })
  t.teardown(() => server.close())
  const lines: string[] = []
  const logger = pino({ level: 'warn' }, { write: line => void lines.push(line) })
  const services = [{ name: 'api' }, { name: 'web' }]
  const joins = { server: false, retry_join: [`127.0.0.1:${port}`], encrypt, bind_addr: '127.0.0.1' }
  const start = () => startAgent({ settings: { ...joins, node_name: 'app', data_dir, ports, services } }, { logger })
  const notesAt = async (url: string) => {
    const all = Object.values((await (await fetch(url)).json()) as object) as { CheckID: string; Notes: string }[]
    return Object.fromEntries(all.map(each => [each.CheckID, each.Notes]))
  }
  let client = await start()
  t.teardown(() => client.close())
  await until('the server has the services', async () =>
    (await (await fetch(`${server.httpUrl}/v1/catalog/services`)).text()).includes('api'),
  )
  t.same(await notesAt(`${server.httpUrl}/v1/health/state/critical`), {
    _node_maintenance: 'new kernel',
    '_service_maintenance:api': 'bad disk',
  })
  t.match(lines.join(''), /"service":"by-api".*was in maintenance at Consul/)
  t.match(lines.join(''), /checks\/b".*cannot read checks of Consul/)

  await fetch(`${client.httpUrl}/v1/agent/service/maintenance/api?enable=false`, { method: 'PUT' })
  await client.close()
  client = await start()
  t.same(await notesAt(`${client.httpUrl}/v1/agent/checks`), { _node_maintenance: 'new kernel' })

  await client.close()
  writeFileSync(join(data_dir, 'checks', 'f'), checkFile('_service_maintenance:web', 'web', 'second migration'))
  client = await start()
  t.same(await notesAt(`${client.httpUrl}/v1/agent/checks`), {
    _node_maintenance: 'new kernel',
    '_service_maintenance:web': 'second migration',
  })
})
