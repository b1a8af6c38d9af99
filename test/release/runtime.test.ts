// Only a Node archive with a pinned checksum counts as official.
import { createHash } from 'node:crypto'
import { join, resolve } from 'node:path'
import t from 'tap'

const { verifyRuntime, refuseCrashingNode } = (await import(resolve('scripts/release/runtime.js'))) as {
  verifyRuntime: (path: string, pins: string) => boolean
  refuseCrashingNode: (version: string) => Promise<void>
}

t.test('a runtime is official, a test build, or refused', t => {
  const [own, foreign] = [`node-v26.0.0-linux-${process.arch}.tar.xz`, 'node-v26.0.0-aix-ppc64.tar.gz']
  const folder = t.testdir({ [own]: 'original', [foreign]: 'original', unpacked: { bin: { node: '' } } })
  const pin = (name: string, content: string) => `${createHash('sha256').update(content).digest('hex')}  ${name}\n`
  const pins = pin(foreign, 'original') + pin(own, 'original')
  t.equal(verifyRuntime(join(folder, own), pins), true, 'a pinned archive is official')
  t.equal(verifyRuntime(join(folder, 'unpacked'), pins), false, 'a directory is never official')
  t.throws(() => verifyRuntime(join(folder, own), pin(own, 'other')), /has the checksum .* Download it again/)
  t.throws(() => verifyRuntime(join(folder, own), pin(foreign, 'original')), /node\.sha256 does not list/)
  t.throws(() => verifyRuntime(join(folder, foreign), pins), /is for another machine/)
  t.throws(() => verifyRuntime(folder, pins), /is no runtime/)
  t.end()
})

t.test('a release contains no Node that crashes on brainpool certificates', async t => {
  for (const version of ['v26.9.0', 'v26.15.0']) await t.rejects(refuseCrashingNode(version), /Use Node 26\.15\.1/, version)
  for (const version of ['v26.15.1', 'v26.16.0']) await t.resolves(refuseCrashingNode(version), version)
})
