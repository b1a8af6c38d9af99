/** Envoys and a Consul peer accept the chains of a company's CA whose anchor is an intermediate, and follow a change of the anchor. */
import t from 'tap'
import { companyCa, writeIssuer } from '../agent/identity/ca/company-pki.ts'
import { temporaryDirectory } from '../support/temporary-directory.ts'
import { until } from '../support/processes.ts'
import { consulBin } from './consul-process.ts'
import * as calls from './live/calls.ts'
import { envoyBin } from './live/envoy-process.ts'
import { bothActive, patienceMs, Side } from './live/side.ts'

t.setTimeout(900_000)

for (const [own, partner] of [
  ['Envoys', 'Envoys'],
  ['isthmus', 'Consul'],
] as const) {
  const missing = envoyBin === undefined ? 'there is no Envoy' : partner === 'Consul' && consulBin === undefined && 'CONSUL_BIN is not set'
  const skip = missing && `${missing}: a company's CA was not tested between ${own} and ${partner}`
  if (skip) process.stderr.write(`# SKIPPED: ${skip}\n`)

  await t.test(`${own} with a company's CA, dialled by ${partner}`, { skip, timeout: 600_000 }, async t => {
    const dir = temporaryDirectory('ca')
    const corp = companyCa(dir, 'corp')
    const supply = (name: string) => {
      const anchor = companyCa(dir, name, { parent: corp })
      return writeIssuer(dir, anchor, companyCa(dir, `${name}-issuer`, { parent: anchor, pathLength: 0, days: 30 }))
    }
    const sides = [
      await Side.start(own, { connect: { ca_provider: 'files', ca_config: supply('first') } }),
      await Side.start(partner),
    ] as const
    t.teardown(() => Promise.all(sides.map(side => side.stop())))
    const [ours, theirs] = sides
    const token = (await ours.api('POST', '/v1/peering/token', { PeerName: ours.peer })).json as object
    await theirs.api('POST', '/v1/peering/establish', { PeerName: theirs.peer, ...token })
    await bothActive(ours, theirs)
    for (const side of sides) {
      await side.export('api', 'db')
      for (const name of ['api', 'db']) await side.intentions(name, { Action: 'allow' })
    }
    for (const side of sides) await side.startProxies()
    const callsWork = async (when: string) => {
      for (const { name, upstreams } of sides) {
        const works = async () => (await calls.http(upstreams.api)).outcome === '200' && (await calls.tcp(upstreams.db)) === 'echo'
        t.ok(await until(`calls from ${name}`, works, 2 * patienceMs, 250), `${when}, HTTP and TCP calls from ${name} work`)
      }
    }
    await callsWork('with the first anchor')

    const first = await ours.activeRoot()
    supply('second')
    await until('the next anchor is active', async () => (await ours.activeRoot()) !== first, 2 * patienceMs)
    await ours.api('POST', '/v1/isthmus/ca/drop-roots', { Active: false })
    await callsWork('with only the next one')
  })
}
