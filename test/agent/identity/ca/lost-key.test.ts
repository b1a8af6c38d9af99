/** A cluster whose key is lost goes on once its operator gives up what the key sealed: with a new root, and with new tokens for its peerings. */
import { rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { agentParts } from '../../../support/scenes/agent-parts.ts'
import { temporaryDirectory } from '../../../support/temporary-directory.ts'

t.test('a lost cluster key costs the root and the secrets of peerings, and nothing else', async t => {
  const dir = temporaryDirectory('lost-key')
  const before = await agentParts({ dir })
  const { ca, kv, peerings, backup } = before.parts
  await kv.put('a', Buffer.from('1'))
  await peerings.generateToken({ peerName: 'north' })
  const { trustDomain } = ca
  const { activeRootId } = ca.roots().value
  const { id, file } = backup.key
  await before.close()
  rmSync(file)
  await t.rejects(agentParts({ dir }), { code: 'unavailable', message: `${file} is missing` })
  writeFileSync(join(dir, 'cluster-key-reset'), id)

  const after = await agentParts({ dir })
  t.teardown(() => after.close())
  const { value } = after.parts.ca.roots()
  t.equal(after.parts.ca.trustDomain, trustDomain)
  t.not(value.activeRootId, activeRootId)
  t.ok(
    value.roots.some(root => root.id === activeRootId && !root.active),
    'certificates of the old root are valid until they expire',
  )
  t.match((await after.parts.ca.issueLeaf('web')).uri, trustDomain)
  t.ok(after.parts.tables.kv('a').value)
  t.match(after.parts.peerings.read('north').value, { state: 'FAILING', warnings: [/needs a new token: generate a token here/] })
  await after.parts.peerings.generateToken({ peerName: 'north' })
  t.match(after.parts.peerings.read('north').value, { state: 'PENDING', warnings: { length: 0 } })
})
