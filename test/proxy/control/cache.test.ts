// The cache of a proxy never gives it altered or outdated rules.
import { mkdirSync, readdirSync, readFileSync, rmdirSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { basename, dirname, join } from 'node:path'
import t, { type Test } from 'tap'
import { silentLogger } from '../../../src/lib/log.ts'
import type { Resource } from '../../../src/mesh/snapshot/snapshot.ts'
import { smallSnapshotResources, ProxyCache } from '../../../src/proxy/control/cache.ts'
import { decodeResource } from '../../../src/wire/snapshots/snapshot-reader.ts'
import { endpointAt, sidecarSelf } from '../../support/scenes/proxy-scene.ts'

function saved(t: Test) {
  const dir = join(t.testdir(), 'cache')
  const cache = new ProxyCache(dir, 'web', silentLogger())
  cache.saveResources(new Map(), 4)
  t.equal(cache.loadResources()?.revision, 4, 'the intact snapshot is read')
  return { cache, path: join(dir, readdirSync(dir)[0]!) }
}

t.test('an altered snapshot is ignored', t => {
  const { cache, path } = saved(t)
  writeFileSync(path, readFileSync(path, 'utf8').replace('"revision":4', '"revision":5'))
  t.equal(cache.loadResources(), undefined)
  t.end()
})

t.test('a snapshot that cannot be replaced stays until access changes', async t => {
  const { cache, path } = saved(t)
  const snapshot = (self: object, endpoints: unknown[]) =>
    new Map<string, Resource>([
      [
        'self/web',
        decodeResource({ kind: 'self', name: 'web', version: '1', value: { ...sidecarSelf('west', 'web', 'tcp', 1), ...self } })!,
      ],
      ['endpoints/api', decodeResource({ kind: 'endpoints', name: 'api', version: '1', value: { endpoints } })!],
    ])
  cache.saveResources(snapshot({ inboundPeers: ['acme'] }, []), 5)
  mkdirSync(`${path}.${process.pid}.new`)
  cache.saveResources(snapshot({ inboundPeers: ['acme'], draining: true }, [endpointAt(1)]), 6)
  t.equal(cache.loadResources()?.revision, 5, 'health and endpoints are no change of access')
  t.equal(await cache.settle(() => 6), 'current', 'nor do they hold up a confirmation')
  cache.saveResources(snapshot({ inboundPeers: [] }, []), 7)
  t.equal(cache.loadResources(), undefined, 'a revocation removes it')
})

/** Returns a large snapshot. Its first `changed` lists of endpoints have `version`. */
function large(changed = 0, version = '2') {
  const resources = new Map<string, Resource>()
  for (let i = 0; i <= smallSnapshotResources; i++)
    resources.set(`endpoints/${i}`, { kind: 'endpoints', name: `${i}`, version: i < changed ? version : '1', value: { endpoints: [] } })
  return resources
}

/** Two processes that share a cache, and have both saved `large()` as revision 5. */
function shared(t: Test) {
  const { cache, path } = saved(t)
  const sibling = new ProxyCache(dirname(path), 'web', silentLogger())
  for (const each of [cache, sibling]) each.saveChanges(large(), 5)
  const wholeRevision = () => JSON.parse(readFileSync(path, 'utf8')).revision
  /** Writes an older snapshot regardless of the file, as an earlier release does. */
  const overwrite = (revision: number) => new ProxyCache(dirname(path), 'web', silentLogger()).saveResources(large(), revision)
  return { cache, sibling, path, overwrite, wholeRevision, endpointsPath: path.replace('.snapshot.', '.endpoints.') }
}

const revoked = new Map(large(1, '3')).set('intentions/web', { kind: 'intentions', name: 'web', version: '1', value: { sources: [] } })

t.test('changes of endpoints are saved without the rest of a large snapshot', async t => {
  const { cache, wholeRevision, endpointsPath } = shared(t)
  cache.saveChanges(large(1), 6)
  cache.saveChanges(large(2), 7)
  t.equal(wholeRevision(), 5, 'the snapshot is not written again')
  t.strictSame(cache.loadResources()?.resources, large(2), 'both changes are read back')
  t.equal(cache.loadResources()?.revision, 7, 'so is their revision')
  t.equal(statSync(endpointsPath).mode & 0o777, 0o600, 'only the owner can read them')
  cache.delete()
  t.strictSame(readdirSync(dirname(endpointsPath)), [], 'they are deleted with the cache')
})

for (const [what, resources] of [
  ['a change of rules', revoked],
  ['a change of many endpoints', large(100)],
] as const)
  t.test(`${what} saves the whole snapshot`, async t => {
    const { cache, wholeRevision } = shared(t)
    cache.saveChanges(resources, 6)
    t.equal(wholeRevision(), 6)
  })

t.test('the whole snapshot is saved if its endpoints cannot be', async t => {
  const { cache, wholeRevision, endpointsPath } = shared(t)
  mkdirSync(`${endpointsPath}.${process.pid}.new`)
  cache.saveChanges(large(1), 6)
  t.equal(wholeRevision(), 6)
})

t.test('the endpoints of a slower process do not change a later snapshot', async t => {
  const { cache, sibling } = shared(t)
  cache.saveChanges(revoked, 7)
  sibling.saveChanges(large(1), 6)
  t.strictSame(cache.loadResources()?.resources, revoked)
})

t.test('later endpoints do not give older rules their revision', async t => {
  const { cache, overwrite } = shared(t)
  cache.saveResources(large(), 7)
  overwrite(6)
  cache.saveChanges(large(1), 8)
  t.equal(cache.loadResources()?.revision, 6)
})

t.test('a slower process does not bring back older rules', async t => {
  const { cache, sibling, path } = shared(t)
  cache.saveChanges(revoked, 7)
  sibling.saveResources(large(), 6)
  sibling.repair()
  t.strictSame(cache.loadResources()?.resources, revoked, 'the revocation stays')
  t.strictSame(readdirSync(dirname(path)), [basename(path)], 'no temporary file or lock is left')
})

t.test('a slower process does not discard later endpoints', async t => {
  const { cache, sibling } = shared(t)
  cache.saveChanges(large(2), 7)
  sibling.saveResources(large(1), 6)
  t.strictSame(cache.loadResources()?.resources, large(2))
})

t.test('an agent whose revision went back is followed at once', async t => {
  const { cache } = shared(t)
  cache.saveChanges(large(1), 6)
  cache.saveChanges(revoked, 2)
  t.strictSame(cache.loadResources()?.resources, revoked)
})

t.test('a later revision that the agent never reaches is replaced', async t => {
  const { cache, sibling } = shared(t)
  sibling.saveResources(large(), 100)
  cache.saveChanges(revoked, 7)
  const laterMs = performance.now() + 5000
  const { restore } = t.capture(performance, 'now', () => laterMs)
  cache.repair()
  restore()
  t.strictSame(cache.loadResources()?.resources, revoked)
})

t.test('revisions are compared only after the lock is free', async t => {
  const { cache, sibling, path } = shared(t)
  const lock = path.replace('snapshot.json', 'lock')
  mkdirSync(lock)
  const { restore } = t.capture(Atomics, 'wait', () => {
    rmdirSync(lock)
    cache.saveChanges(revoked, 7)
  })
  sibling.saveResources(large(), 6)
  restore()
  t.strictSame(cache.loadResources()?.resources, revoked)
})

t.test('the lock of a killed process does not keep a revocation from being saved', async t => {
  const { cache, path } = shared(t)
  mkdirSync(path.replace('snapshot.json', 'lock'))
  cache.saveChanges(revoked, 7)
  t.strictSame(cache.loadResources()?.resources, revoked, 'it is saved')
  t.strictSame(readdirSync(dirname(path)), [basename(path)], 'the lock is removed')
})

t.test('a repair restores the rules that an earlier release has overwritten, and never older ones', async t => {
  const { cache, sibling, overwrite } = shared(t)
  cache.saveChanges(revoked, 7)
  overwrite(6)
  cache.repair()
  sibling.repair()
  t.strictSame(cache.loadResources()?.resources, revoked)
})

t.test('changed endpoints reach the file that earlier releases read within a minute', async t => {
  const { cache, wholeRevision } = shared(t)
  cache.saveChanges(large(1), 6)
  cache.repair()
  t.equal(wholeRevision(), 5, 'not at once')
  const laterMs = performance.now() + 60_000
  const { restore } = t.capture(performance, 'now', () => laterMs)
  cache.repair()
  restore()
  t.equal(wholeRevision(), 6, 'after a minute')
})

t.test('a process that stops does not merge its endpoints over later changes', async t => {
  const { cache, sibling } = shared(t)
  sibling.saveChanges(large(1), 6)
  cache.saveChanges(large(2), 7)
  sibling.merge()
  t.equal(cache.loadResources()?.revision, 7, 'later endpoints stay')
  cache.saveChanges(revoked, 8)
  sibling.merge()
  t.equal(cache.loadResources()?.revision, 8, 'later rules stay')
})

t.test('a change is confirmed only if the cache cannot bring older rules back', async t => {
  const { cache, sibling, path, overwrite } = shared(t)
  t.equal(await cache.settle(() => 5), 'current')
  overwrite(3)
  t.equal(await cache.settle(() => 5), 'pending', 'not while another process has written older rules')
  sibling.saveResources(large(), 9)
  t.equal(await cache.settle(() => 5), 'pending', 'nor a revision that the agent has not reached')
  t.equal(await cache.settle(() => 9), 'current')

  rmSync(path)
  mkdirSync(path)
  cache.saveResources(large(), 10)
  t.equal(await cache.settle(() => 10), 'stale', 'a file that can be neither replaced nor deleted')
  rmdirSync(path)
  t.equal(await cache.settle(() => 10), 'current', 'the write is retried')
  t.equal(cache.loadResources()?.revision, 10)

  rmSync(dirname(path), { recursive: true })
  cache.saveResources(large(), 11)
  t.equal(await cache.settle(() => 11), 'current', 'a deleted cache confirms')
})
