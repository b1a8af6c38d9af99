// The cache of a proxy never gives it altered or outdated rules.
import { mkdirSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { silentLogger } from '../../../src/lib/log.ts'
import { ProxyCache } from '../../../src/proxy/control/cache.ts'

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
