// Secrets of a cluster stay secret in its data and backups: no copy opens without the cluster key, a restore brings the CA and the peerings
// only with it, and data of an earlier release are sealed whenever the first start is killed.
import { execFileSync, spawnSync } from 'node:child_process'
import { X509Certificate } from 'node:crypto'
import { mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { gunzipSync } from 'node:zlib'
import t from 'tap'
import { openClusterStore } from '../../../src/agent/state/catalog/open-cluster-store.ts'
import { openEmbeddedStore } from '../../../src/agent/state/store/embedded.ts'
import { formatKeys, newClusterKey } from '../../../src/agent/state/store/cluster-key.ts'
import type { Store } from '../../../src/agent/state/store/store.ts'
import { silentLogger } from '../../../src/lib/log.ts'
import { missingFrom } from '../../support/missing-from.ts'
import { call, cliPath, start, until, type ClusterProcess } from '../../support/processes.ts'
import { freePorts } from '../../support/free-ports.ts'
import { temporaryDirectory } from '../../support/temporary-directory.ts'
import { eastName, peeringActive, startTwoClusters, westName } from '../../support/scenes/two-clusters.ts'

const logger = silentLogger()

/** Texts that open something: the body of each CA key, and the secrets of peerings. */
async function secretsIn(store: Store): Promise<string[]> {
  const texts = async (prefix: string) => (await store.list(prefix)).entries.map(({ value }) => Buffer.from(value).toString())
  const pems = await texts('ca-key/')
  const secrets = (await texts('peering-secret/')).map(text => JSON.parse(text) as Record<string, unknown>)
  const ofPeerings = secrets.flatMap(({ establishment, pending, active, stream }) => [establishment, pending, active, stream])
  await store.close()
  return [...pems.map(pem => pem.split('\n')[1]!), ...ofPeerings.filter(each => typeof each === 'string')]
}

/** Files under a directory that contain one of the secrets, the key file aside. */
function filesWith(dir: string, secrets: readonly string[]): string[] {
  const files = readdirSync(dir, { recursive: true, withFileTypes: true }).filter(each => each.isFile() && each.name !== 'cluster-key')
  const contents = files.map(each => ({ name: each.name, content: readFileSync(join(each.parentPath, each.name)) }))
  return contents.filter(({ content }) => secrets.some(secret => content.includes(secret))).map(({ name }) => name)
}

/** The agent of this cluster on a new host: another name, no data. */
async function onEmptyHost(cluster: ClusterProcess, nodeName: string): Promise<void> {
  const path = join(cluster.directory, 'agent.json')
  const config = JSON.parse(readFileSync(path, 'utf8')) as Record<string, unknown>
  writeFileSync(path, JSON.stringify({ ...config, node_name: nodeName }))
  await cluster.agent.stop()
  rmSync(join(cluster.directory, 'data'), { recursive: true })
  await cluster.restartAgent()
}

interface Roots {
  TrustDomain: string
  ActiveRootID: string
}

async function rootsOf(cluster: ClusterProcess): Promise<Roots> {
  const { TrustDomain, ActiveRootID } = (await cluster.api('GET', '/v1/connect/ca/roots')).json as Roots
  return { TrustDomain, ActiveRootID }
}

const warningsOf = async (cluster: ClusterProcess, peer: string) =>
  ((await cluster.api('GET', `/v1/peering/${peer}`)).json as { Warnings?: string[] }).Warnings?.join('\n')

t.test('a cluster is restored', async t => {
  const scene = await startTwoClusters({ controlPlaneOnly: true })
  t.teardown(() => scene.stop())
  const { east, west } = scene
  const file = (name: string) => join(west.directory, name)
  const cli = async (...args: string[]) => (await west.cli(...args)).stdout
  await west.api('PUT', '/v1/kv/a', 'kept')
  await west.api('PUT', '/v1/agent/service/register', { Name: 'api', Port: 9 })
  const saved = await rootsOf(west)
  const root = (await west.api('GET', '/v1/connect/ca/roots?pem=true')).text
  const isRestored = async () => {
    t.equal((await west.api('GET', '/v1/kv/a?raw')).text, 'kept')
    t.equal(((await west.api('GET', '/v1/catalog/service/api')).json as unknown[]).length, 1)
  }

  await t.test('neither data nor an archive of the API contains a secret', async t => {
    t.match(await cli('snapshot', 'save', file('full.tgz')), /\nIt contains the cluster key, /)
    t.match(await cli('snapshot', 'save', '--without-key', file('sealed.tgz')), /\nIt does not contain the cluster key [0-9a-f]{16}, /)
    t.match(await cli('operator', 'key', 'export', file('key.txt')), /^Wrote the cluster key to /)
    const key = readFileSync(file('key.txt'), 'utf8').split('\n')[1]!
    await west.agent.stop()
    const data = join(west.directory, 'data')
    const secrets = await secretsIn(await openClusterStore({ dir: data, logger }))
    t.equal(secrets.length, 2, 'the key of the CA and the secret of the peering')
    t.same(filesWith(data, [...secrets, key, 'PRIVATE KEY']), [])
    const contains = (name: string, text: string) => gunzipSync(readFileSync(file(name))).includes(text)
    const opened = secrets.map(secret => Buffer.from(secret).toString('base64').slice(4, 40))
    for (const text of [...secrets, ...opened, key]) t.notOk(contains('sealed.tgz', text))
    t.ok(contains('full.tgz', key))
    await west.restartAgent()
    await peeringActive(scene)
  })

  await t.test('with the key it is the same cluster, and its peerings go on', async t => {
    for (const [archive, key] of [
      ['sealed.tgz', 'key.txt'],
      ['full.tgz', undefined],
    ] as const) {
      await onEmptyHost(west, `with-${archive.slice(0, -4)}`)
      if (key) t.match(await cli('operator', 'key', 'import', file(key)), / contains the cluster key /)
      t.match(await cli('snapshot', 'restore', file(archive)), /^Restored snapshot\nPeerings of the backup: partner-east\. .*\n$/)
      t.same(await until('the CA is restored', async () => (await rootsOf(west)).TrustDomain === saved.TrustDomain && rootsOf(west)), saved)
      await isRestored()
      await peeringActive(scene)
      await west.restartAgent()
      const { CertPEM } = (await west.api('GET', '/v1/agent/connect/ca/leaf/api')).json as { CertPEM: string }
      t.ok(new X509Certificate(CertPEM).verify(new X509Certificate(root).publicKey), 'its root signs, also after a restart')
    }
  })

  await t.test('without the key, all but the CA and the secrets of peerings', async t => {
    await onEmptyHost(west, 'found')
    const own = await rootsOf(west)
    t.not(own.TrustDomain, saved.TrustDomain)
    const said = await cli('snapshot', 'restore', file('sealed.tgz'))
    t.match(
      said,
      /^Restored snapshot\nThe CA was not restored; [^]*isthmus operator key import FILE[^]*\nThese peerings need new tokens: partner-east\. /,
    )
    t.same(await rootsOf(west), own)
    await isRestored()
    t.match(await warningsOf(west, eastName), `isthmus peering generate-token --name ${eastName}`)
    writeFileSync(file('wrong.txt'), formatKeys([newClusterKey()]))
    await cli('operator', 'key', 'import', file('wrong.txt'))
    t.equal(await cli('snapshot', 'restore', file('sealed.tgz')), said, 'nor does a wrong key help')
    const made = await west.api('POST', '/v1/peering/token', { PeerName: eastName })
    const { PeeringToken } = made.json as { PeeringToken: string }
    await east.api('POST', '/v1/peering/establish', { PeerName: westName, PeeringToken })
    await peeringActive(scene)
    t.notMatch((await warningsOf(west, eastName)) ?? '', /token/, 'a new token is all that the peering needs')
  })

  await t.test('the same for the cluster that dials', async t => {
    const archive = join(east.directory, 'sealed.tgz')
    await east.cli('snapshot', 'save', '--without-key', archive)
    await onEmptyHost(east, 'found')
    t.match((await east.cli('snapshot', 'restore', archive)).stdout, '\nThese peerings need new tokens: west. ')
    t.match(await warningsOf(east, westName), `isthmus peering establish --name ${westName}`)
    const made = await west.api('POST', '/v1/peering/token', { PeerName: eastName })
    const { PeeringToken } = made.json as { PeeringToken: string }
    await east.api('POST', '/v1/peering/establish', { PeerName: westName, PeeringToken })
    await peeringActive(scene)
    t.same(await warningsOf(east, westName), undefined, 'the dialer has no warning left')
    t.same(await warningsOf(west, eastName), undefined, 'the acceptor has none')
  })

  await t.test('the API alone replaces no CA, not even by an archive that is not sealed', async t => {
    const own = await rootsOf(west)
    const release = readFileSync('test/golden/released/1098ea9/west-snapshot.tgz')
    for (const archive of [readFileSync(file('full.tgz')), release]) {
      const answer = await fetch(`http://127.0.0.1:${west.ports.http}/v1/snapshot?key-proof=${'0'.repeat(64)}`, {
        method: 'PUT',
        body: archive,
      })
      t.match(await answer.text(), /^The CA was not restored; [^]* Only a user who can read \S+cluster-key may replace it/)
      t.same(await rootsOf(west), own)
    }
  })
})

/** Why strace cannot be used here; false if it can. */
function straceMissing(): string | false {
  const probe = process.platform === 'linux' && spawnSync('strace', ['-f', '-o', '/dev/null', '-e', 'inject=fsync:delay_enter=1', 'true'])
  return probe && probe.status === 0 ? false : 'strace is missing or may not trace: A CRASH WHILE DATA ARE SEALED IS NOT TESTED HERE'
}

/** System calls of the first start with older data, in order: the agent is killed when it makes one. */
const moments = [
  ['openat', 'store-sealing/data.mdb'],
  ['fdatasync', 'store-sealing/data.mdb'],
  ['link', 'store-sealing/former.mdb'],
  ['rename', 'store-sealing/data.mdb'],
  ['pwrite64', 'store-sealing/former.mdb'],
  ['fsync', 'store-sealing/former.mdb'],
  ['unlinkat', 'store-sealing'],
] as const
/** Without ISTHMUS_DEEP=1: before the sealed store is complete, as it takes the old one's place, and while the old one is erased. */
const usualMoments = new Set(['fdatasync', 'rename', 'pwrite64'])
const deep = process.env['ISTHMUS_DEEP'] === '1'

t.test('data of an earlier release are sealed, whenever the agent is killed', { skip: straceMissing() }, async t => {
  const folder = 'test/golden/released/1098ea9'
  const answers = JSON.parse(readFileSync(join(folder, 'west-api.json'), 'utf8')) as Record<string, unknown>
  for (const [systemCall, file] of moments.filter(([name]) => deep || usualMoments.has(name))) {
    await t.test(`${systemCall} of ${file}`, async t => {
      const dir = released(folder)
      const data = join(dir, 'data')
      const copy = join(dir, 'copy')
      mkdirSync(copy)
      execFileSync('cp', ['-a', data, copy])
      const secrets = await secretsIn(await openEmbeddedStore({ dir: join(copy, 'data'), logger }))
      t.same(filesWith(data, secrets), ['data.mdb'])
      const [http] = (await freePorts(1)) as [number]
      const flags = { data_dir: data, ports: { http, dns: -1, grpc: -1, grpc_tls: 0 } }
      writeFileSync(join(dir, 'flags.json'), JSON.stringify(flags))
      const args = [cliPath, 'agent', '--config-file', join(folder, 'west-agent.json'), '--config-file', join(dir, 'flags.json')]
      const inject = ['-e', `trace=${systemCall}`, '-e', `inject=${systemCall}:signal=SIGKILL:when=1`, '-P', join(data, file)]
      const env = { PATH: process.env['PATH'] ?? '' }
      const killed = spawnSync('strace', ['-f', '-o', join(dir, 'trace'), ...inject, process.execPath, ...args], { env, timeout: 60_000 })
      t.equal(killed.signal, 'SIGKILL', killed.stderr.toString())
      const agent = start(process.execPath, args)
      t.teardown(() => agent.stop())
      await until('the agent answers', async () => (await call(http, '/v1/status/leader').catch(() => undefined))?.status === 200, 60_000)
      const forgotten = await Promise.all(
        Object.entries(answers).map(async ([path, before]) => missingFrom((await call(http, path)).json, before, path)),
      )
      t.same(forgotten.flat(), [])
      t.same(filesWith(data, secrets), [])
      const isLifeSocket = (name: string) => name.startsWith('isthmus.life.')
      t.same(
        readdirSync(data)
          .filter(name => !isLifeSocket(name))
          .sort(),
        ['cluster-key', 'isthmus.lock', 'store', 'store-commits'],
      )
    })
  }
})

function released(folder: string): string {
  const dir = temporaryDirectory('released')
  execFileSync('tar', ['-xzf', join(folder, 'west-data.tgz'), '-C', dir])
  return dir
}
