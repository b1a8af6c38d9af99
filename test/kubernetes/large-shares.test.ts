// A resource whose entries exceed one transaction must still be able to end access.
import t from 'tap'
import { IntentionSource } from '../../src/mesh/config/intention-entry.ts'
import { startSharingScene } from './sharing-scene.ts'

const { parts, apply, remove, exports, callers } = await startSharingScene(t)
const services = ['a', 'b', 'c']
const isSharedWith = (caller: string) => services.filter(each => callers(each).includes(`${caller}@west all`))

await apply('isthmus', 'shares/wide', { services, with: ['web@west', 'batch@west'] })
// Local intentions make the three entries larger than 1 MiB together.
const local = Array.from({ length: 1200 }, (_, i) =>
  IntentionSource.parse({ name: `local-${i}`, action: 'allow', description: 'x'.repeat(250) }),
)
for (const name of services) {
  const stored = parts.tables.configEntry('service-intentions', name).value!
  await parts.configEntries.write({ ...stored, sources: [...stored.sources, ...local] })
}

await t.test('a caller that is removed from the resource loses its access', async t => {
  t.strictSame(isSharedWith('batch'), services, 'before the change')
  t.match(await apply('isthmus', 'shares/wide', { services, with: ['web@west'] }), /^True/, 'the status')
  t.strictSame(isSharedWith('batch'), [], 'the removed caller')
  t.strictSame(isSharedWith('web'), services, 'the remaining caller')
})

await t.test('new exports are written together with their intentions, or not at all', async t => {
  await parts.peerings.generateToken({ peerName: 'north' })
  t.match(await apply('isthmus', 'shares/north', { services, with: ['web@north'] }), /^False .*share these services one at a time/)
  t.strictSame(exports(), ['a to west', 'b to west', 'c to west'], 'nothing is exported to north')
  await remove('isthmus', 'shares/north')
})

await t.test('a deleted resource leaves no export and no intention', async t => {
  await remove('isthmus', 'shares/wide')
  t.strictSame(exports(), [], 'the exports')
  t.strictSame(isSharedWith('web'), [], 'the intentions')
})
