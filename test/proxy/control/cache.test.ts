// The cache of a proxy never gives it altered or outdated rules.
import { mkdirSync, readdirSync, readFileSync, statSync, writeFileSync } from 'node:fs'
import { basename, dirname, join } from 'node:path'
import t, { type Test } from 'tap'
import { silentLogger } from '../../../src/lib/log.ts'
import type { Resource } from '../../../src/mesh/snapshot/snapshot.ts'
import { smallSnapshotResources, ProxyCache } from '../../../src/proxy/control/cache.ts'
import { holdTimers } from '../../support/timers.ts'
import { until } from '../../support/until.ts'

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

t.test('a snapshot that cannot be replaced is removed', t => {
  const { cache, path } = saved(t)
  const obstacle = `${path}.${process.pid}.new`
  mkdirSync(obstacle)
  cache.saveResources(new Map(), 5)
  t.equal(cache.loadResources(), undefined)
  t.end()
})

/** Saves revision 5 in the background, and calls `meanwhile` during that write. Returns what is cached afterwards. */
async function afterBackgroundWrite(t: Test, meanwhile: (cache: ProxyCache) => void) {
  const { cache, path } = saved(t)
  const resources = new Map<string, Resource>()
  for (let i = 0; i <= smallSnapshotResources; i++)
    resources.set(`endpoints/${i}`, { kind: 'endpoints', name: `${i}`, version: '1', value: { endpoints: [] } })
  let hasBegun = false
  resources.values = () => {
    hasBegun = true
    meanwhile(cache)
    return Map.prototype.values.call(resources)
  }
  holdTimers(t, 1000)
  cache.saveEndpoints(resources, 5)
  await until('the write has ended', async () => hasBegun && readdirSync(dirname(path)).every(name => name === basename(path)))
  return { path, resources: new Map(resources), cached: cache.loadResources() }
}

t.test('a background write stores the whole snapshot, with a checksum and for its owner only', async t => {
  const { path, resources, cached } = await afterBackgroundWrite(t, () => {})
  t.strictSame(cached?.resources, resources, 'all resources are read back')
  t.match(readFileSync(path, 'utf8'), /\n[ \t]{32}$/, 'the checksum is there')
  t.equal(statSync(path).mode & 0o777, 0o600, 'the mode is 0600')
})

t.test('a background write does not replace later rules', async t => {
  t.equal((await afterBackgroundWrite(t, cache => cache.saveResources(new Map(), 6))).cached?.revision, 6)
})

t.test('a background write does not bring back a deleted cache', async t => {
  t.equal((await afterBackgroundWrite(t, cache => cache.delete())).cached, undefined)
})
