// Imports with a real Consul and its Envoys as the exporter. Needs CONSUL_BIN and an Envoy.
import { once } from 'node:events'
import { connect } from 'node:net'
import t from 'tap'
import { envoyBin } from '../envoy/envoy.ts'
import { call, until, within, type ClusterProcess } from '../support/processes.ts'
import { consulBin } from './consul-process.ts'
import { bothActive, patienceMs, Side } from './live/side.ts'

const skip = (consulBin === undefined || envoyBin === undefined) && 'CONSUL_BIN or an Envoy is missing: imports were not tested with Consul'
t.setTimeout(600_000)
if (skip) process.stderr.write(`# SKIPPED: ${skip}\n`)

void t.test('the importer decides who may call Consul', { skip }, async t => {
  const [ours, theirs] = await Promise.all([Side.start('isthmus'), Side.start('Consul')])
  t.teardown(() => Promise.all([ours.stop(), theirs.stop()]))
  const token = await until('Consul gives a token', () => theirs.api('POST', '/v1/peering/token', { PeerName: theirs.peer }), patienceMs)
  await ours.api('POST', '/v1/peering/establish', { PeerName: ours.peer, ...(token.json as object) })
  await bothActive(ours, theirs)
  await theirs.export('api', 'db')
  for (const name of ['api', 'db']) await theirs.intentions(name, { Name: '*', Action: 'allow' })
  await Promise.all([ours.startProxies(), theirs.startProxies()])
  const cli = (...args: string[]) => (ours.cluster as ClusterProcess).cli(...args)
  const status = async () => (await call(ours.upstreams.api, '/')).status
  await until('a call passes', async () => (await status()) === 200, patienceMs)

  await cli('import', `db@${ours.peer}`, '--for', 'web')
  t.equal(await status(), 403, 'a service that is not imported is refused')
  await cli('import', `api@${ours.peer}`, '--for', 'web')
  t.equal(await status(), 200, 'an imported one is called')
  t.match((await cli('import')).stderr, 'has sent no terms', 'Consul sends no terms')

  const tunnel = await until('db answers', async () => {
    const socket = connect(ours.upstreams.db, '127.0.0.1').on('error', () => {})
    socket.write('x')
    await Promise.race([once(socket, 'data'), once(socket, 'close')])
    return socket.bytesRead > 0 && socket
  })
  const closed = new Promise(resolve => tunnel.once('close', resolve))
  t.equal((await cli('unimport', `db@${ours.peer}`)).code, 0, 'unimport is confirmed')
  await t.resolves(within('the connection is closed', closed), 'and closes the open connection')
})
