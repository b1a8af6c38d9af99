/** A company's CA on several servers: a new leader renews nothing, and a restored issuer that has expired is renewed before it signs. */
import t from 'tap'
import { CertificateAuthority } from '../../../../src/agent/identity/ca/authority.ts'
import { Tables } from '../../../../src/agent/state/catalog/tables/tables.ts'
import { openEmbeddedStore } from '../../../../src/agent/state/store/embedded.ts'
import { silentLogger } from '../../../../src/lib/log.ts'
import { FakeClock } from '../../../support/fake-clock.ts'
import { needsOpenssl } from '../../../support/needs.ts'
import { call, until } from '../../../support/processes.ts'
import { severalServers } from '../../../support/scenes/several-servers.ts'
import { companyCa, writeIssuer } from './company-pki.ts'
import { temporaryDirectory } from '../../../support/temporary-directory.ts'
import { verifies } from './scene.ts'

const skip = needsOpenssl()

void t.test('every server signs with the issuer, and a new leader keeps it', { skip }, async t => {
  const dir = temporaryDirectory('ca')
  const corp = companyCa(dir, 'corp')
  const [one, two] = ['one', 'two'].map(name => companyCa(dir, name, { parent: corp, pathLength: 0 }))
  const servers = await severalServers({ settings: { connect: { ca_provider: 'files', ca_config: writeIssuer(dir, corp, one!) } } })
  t.teardown(() => servers.close())
  const [first, second] = [await servers.start('s1'), await servers.start('s2')]
  const chain = async () => (await second.parts.ca.issueServerCertificate()).certPem
  t.ok((await chain()).includes(one!.cert), 'the follower signs with the first issuer')
  writeIssuer(dir, corp, two!)
  await until('the follower signs with the next one', async () => (await chain()).includes(two!.cert))

  const next = companyCa(dir, 'next')
  writeIssuer(dir, next, companyCa(dir, 'three', { parent: next }))
  await until('the next anchor is staged', async () => second.parts.ca.roots().value.roots.some(root => root.isStaged))
  await first.closing.close()
  await until('the new leader has activated it', async () => verifies(dir, next.cert, await chain()), 120_000, 250)
  const { json } = await call(Number(new URL(second.url).port), '/v1/connect/ca/configuration')
  t.match(json, { Provider: 'files', State: null }, 'nothing is staged any more')
})

void t.test('an issuer that has expired meanwhile is renewed before the first signature', { skip }, async t => {
  const [dir, clock, logger] = [temporaryDirectory('ca'), new FakeClock(Date.now() + 30_000), silentLogger()]
  const corp = companyCa(dir, 'corp')
  const store = await openEmbeddedStore({ dir: undefined, logger })
  const tables = await Tables.open(store)
  const initialConfig = writeIssuer(dir, corp, companyCa(dir, 'short', { parent: corp, days: 1 }))
  const ca = await CertificateAuthority.open({ store, tables, datacenter: 'dc1', clock, logger, provider: 'files', initialConfig })
  t.teardown(() => (ca.close(), tables.close(), store.close()))
  const fresh = companyCa(dir, 'fresh', { parent: corp })
  writeIssuer(dir, corp, fresh)
  clock.setWallClock(clock.nowMs() + 2 * 86_400_000)
  t.ok((await ca.issueLeaf('api')).certPem.includes(fresh.cert))
})
