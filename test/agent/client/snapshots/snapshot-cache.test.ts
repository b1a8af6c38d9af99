// The snapshots that a client agent keeps on a disk that cannot always be written.
import { mkdirSync, readdirSync, readFileSync, rmdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { SnapshotCache } from '../../../../src/agent/client/snapshots/snapshot-cache.ts'
import { silentLogger } from '../../../../src/lib/log.ts'

t.test('a snapshot that cannot be replaced is removed if access has changed, and written once that works again', async t => {
  const options = { directory: t.testdir(), secret: 's', logger: silentLogger() }
  const owner = { node: 'n', proxyId: 'p', token: '' }
  const snapshot = (revision: number, action = 'allow') => {
    const line = { kind: 'intentions', name: 'p', version: action, value: { sources: [{ action }] } }
    return { resources: new Map([['intentions/p', { ...line, text: JSON.stringify(line) }]]), revision, confirmedAtMs: Date.now() }
  }
  const afterRestart = async () => (await new SnapshotCache(options).read(owner))?.revision
  const kept = new SnapshotCache(options)
  await kept.write(owner, snapshot(1))
  t.equal(await afterRestart(), 1)
  const obstacle = join(options.directory, `${readdirSync(options.directory)[0]!}.new`)
  mkdirSync(obstacle)
  await kept.write(owner, snapshot(2))
  t.equal(await afterRestart(), 1, 'the same rules stay')
  await kept.write(owner, snapshot(3, 'deny'))
  t.equal(await afterRestart(), undefined, 'revoked rules are removed')
  rmdirSync(obstacle)
  await kept.confirm(owner, snapshot(3, 'deny'))
  t.equal(await afterRestart(), 3)
})

t.test('an altered snapshot is not served', async t => {
  const options = { directory: t.testdir(), secret: 's', logger: silentLogger() }
  const owner = { node: 'n', proxyId: 'p', token: '' }
  await new SnapshotCache(options).write(owner, { resources: new Map(), revision: 4, confirmedAtMs: Date.now() })
  const path = join(options.directory, readdirSync(options.directory)[0]!)
  writeFileSync(path, readFileSync(path, 'utf8').replace('4', '5'))
  t.equal(await new SnapshotCache(options).read(owner), undefined)
})
