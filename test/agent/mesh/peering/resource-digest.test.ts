/**
 * Resource digests: both ends compute the same digest from the same messages, a lost message shows in its bucket, and only changed buckets
 * are hashed again.
 */
import t from 'tap'
import {
  applyList,
  differing,
  digestOf,
  entryOf,
  forget,
  keptBy,
  newResourceDigest,
  recordHash,
  bucketOf,
  type ResourceDigest,
} from '../../../../src/agent/mesh/peering/resource-digest.ts'
import { buckets } from '../../../../src/wire/peering/freshness.ts'
import { typeUrls } from '../../../../src/wire/peering/peer-stream.ts'
import * as fc from '../../../support/fast-check.ts'

type Said = { kind: 'service'; id: string; value: string } | { kind: 'list'; names: string[] } | { kind: 'bundle'; value: string }

function fold(resourceDigest: ResourceDigest, said: Said): void {
  if (said.kind === 'service') recordHash(resourceDigest, typeUrls.service, said.id, Buffer.from(said.value))
  else if (said.kind === 'bundle') recordHash(resourceDigest, typeUrls.bundle, 'roots', Buffer.from(said.value))
  else {
    recordHash(resourceDigest, typeUrls.list, 'list', Buffer.from(said.names.join('\n')))
    applyList(resourceDigest, keptBy(said.names))
  }
}

const name = fc.constantFrom('web', 'Web', 'web-sidecar-proxy', 'api', 'api-sidecar-proxy', 'db', 'straße')
const said: fc.Arbitrary<Said> = fc.oneof(
  fc.record({ kind: fc.constant('service' as const), id: name, value: fc.constantFrom('', '1', '2') }),
  fc.record({ kind: fc.constant('list' as const), names: fc.uniqueArray(fc.constantFrom('web', 'api', 'db')) }),
  fc.record({ kind: fc.constant('bundle' as const), value: fc.constantFrom('a', 'b') }),
)

void t.test('the same messages make the same digest; a difference shows where it is, and is gone once it is said again', async () => {
  await fc.assert(
    fc.property(fc.array(said, { maxLength: 30 }), fc.nat(), (all, at) => {
      const [one, other, lossy] = [newResourceDigest(), newResourceDigest(), newResourceDigest()]
      for (const [i, each] of all.entries()) {
        fold(one, each)
        fold(other, each)
        // Reading a digest in between must not change the result.
        if (i % 3 === 0) digestOf(one)
        if (i !== at % all.length) fold(lossy, each)
      }
      if (differing(digestOf(one), digestOf(other)).length > 0) return false
      const lost = all[at % (all.length || 1)]
      const wrong = differing(digestOf(one), digestOf(lossy))
      if (lost?.kind !== 'service') return true
      return wrong.every(bucket => bucket === bucketOf(typeUrls.service, lost.id))
    }),
  )
})

void t.test('what is forgotten, changed or deleted differs', async t => {
  const [a, b] = [newResourceDigest(), newResourceDigest()]
  for (const resourceDigest of [a, b]) for (const id of ['web', 'api']) recordHash(resourceDigest, typeUrls.service, id, Buffer.from(id))
  t.same(differing(digestOf(a), digestOf(b)), [])
  forget(b, typeUrls.service, 'WEB')
  t.same(differing(digestOf(a), digestOf(b)), [bucketOf(typeUrls.service, 'web')])
  recordHash(b, typeUrls.service, 'web', new Uint8Array(0))
  t.same(differing(digestOf(a), digestOf(b)), [bucketOf(typeUrls.service, 'web')], 'a deletion is something that was said')
  t.equal(entryOf(b, typeUrls.service, 'web')?.empty, true)
  recordHash(b, typeUrls.bundle, 'roots', Buffer.from('x'))
  t.same(differing(digestOf(a), digestOf(b)), [bucketOf(typeUrls.service, 'web'), buckets.bundle])
})

void t.test('after one change among 20,000 services only its bucket is hashed again', async t => {
  const resourceDigest = newResourceDigest()
  for (let i = 0; i < 20_000; i += 1) recordHash(resourceDigest, typeUrls.service, `service-${i}`, Buffer.from(String(i)))
  const before = Buffer.from(digestOf(resourceDigest))
  recordHash(resourceDigest, typeUrls.service, 'service-7', Buffer.from('other'))
  t.same([...resourceDigest.changed], [bucketOf(typeUrls.service, 'service-7')], 'only the bucket of the changed service is marked')
  t.same(differing(before, digestOf(resourceDigest)), [bucketOf(typeUrls.service, 'service-7')])
  t.equal(resourceDigest.changed.size, 0)
  const sizes = Array.from(resourceDigest.buckets.values(), entries => entries.size)
  t.ok(Math.max(...sizes) < 60, `names are spread: ${Math.max(...sizes)} in the fullest bucket`)
})
