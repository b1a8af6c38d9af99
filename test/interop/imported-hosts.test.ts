// Imported hosts with a real Consul and its Envoys as the exporter. Needs CONSUL_BIN and an Envoy.
import t from 'tap'
import { findEnvoy } from '../../bench/machine/programs.ts'
import { loudly } from '../support/go-program.ts'
import { until, type ClusterProcess } from '../support/processes.ts'
import { consulBin } from './consul-process.ts'
import { bothActive, patienceMs, Side } from './live/side.ts'

const skip = loudly(consulBin && findEnvoy() ? undefined : 'imported hosts were not tried with Consul (CONSUL_BIN, ENVOY_BIN)')

t.test("the hosts of Consul's services are for the listed callers", { skip, timeout: 300_000 }, async t => {
  const [ours, consul] = await Promise.all([Side.start('isthmus'), Side.start('Consul')])
  t.teardown(() => Promise.all([ours.stop(), consul.stop()]))
  const { json: token } = await consul.api('POST', '/v1/peering/token', { PeerName: consul.peer })
  await ours.api('POST', '/v1/peering/establish', { PeerName: ours.peer, ...(token as object) })
  await bothActive(ours, consul)
  await consul.startProxies()
  await consul.export('api', 'db')
  for (const name of ['api', 'db']) await consul.intentions(name, { Name: '*', Action: 'allow' })
  const cluster = ours.cluster as ClusterProcess
  await cluster.cli('import', `*@${ours.peer}`, '--for', 'job', '--host', '{service}.omega.example')
  const as = async (caller: string, script: string) =>
    (await cluster.cli('run', '--as', caller, '--', process.execPath, '-e', script)).stdout
  const get = (host: string) => `fetch('http://${host}/').then(r => r.status, e => e.cause.code).then(String).then(console.log)`
  const echo = `net.connect(5432, 'db.omega.example').on('error', () => {}).end('x').pipe(process.stdout)`
  await t.resolves(until('HTTP', async () => (await as('job', get('api.omega.example'))) === '200\n', patienceMs))
  await t.resolves(until('TCP', async () => /x/i.test(await as('job', echo)), patienceMs))
  t.equal(await as('other', get('api.omega.example')), '403\n', 'an unlisted caller is refused')
  t.equal(await as('job', get('wide.omega.example')), 'ENOTFOUND\n', 'a service that is not exported has no address')
})
