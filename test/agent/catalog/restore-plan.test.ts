/** What a restore takes, by who asks for it and which secrets open. */
import t from 'tap'
import { keys } from '../../../src/agent/catalog/keys.ts'
import { planRestore, type RestoreRequest } from '../../../src/agent/catalog/restore-plan.ts'

const record = (key: string, value: object = {}) => ({ key, value: Buffer.from(JSON.stringify(value)) })

/** The records of a cluster with one peering and one token. */
const clusterOf = (clusterId: string) => [
  record(keys.caConfiguration(), { clusterId }),
  record(keys.caRoot(clusterId), { id: clusterId, active: true }),
  record(keys.caKey(clusterId)),
  record(keys.peering(`peer-of-${clusterId}`), { name: `peer-of-${clusterId}`, id: clusterId, state: 'ESTABLISHING' }),
  record(keys.peeringSecrets(clusterId)),
  record(keys.aclToken(clusterId)),
  record(keys.aclMode()),
  record(keys.kv('a')),
  record(keys.localNode()),
]

/** The classes of records that are taken from the archive of cluster `from` into cluster `here`, and the notes by their first words. */
function restored(from: string, access: { hasKey?: boolean; managesAcl?: boolean; isClosed?: boolean }): unknown {
  const { hasKey = false, managesAcl = false, isClosed = false } = access
  const archive = clusterOf(from)
  const sealed = [keys.caKey(from), keys.peeringSecrets(from), keys.aclToken(from)]
  const entry = { createRevision: 1, modRevision: 1 }
  const request: RestoreRequest = {
    saved: archive.filter(({ key }) => !isClosed || !sealed.includes(key)),
    closed: new Map(isClosed ? sealed.map(key => [key, 'k1']) : []),
    present: new Map(clusterOf('here').map(each => [each.key, { ...each, ...entry }])),
    hasKey,
    managesAcl,
    keyFile: '/data/cluster-key',
  }
  const { replaces, takes, notes } = planRestore(request)
  const classes = request.saved.filter(({ key }) => replaces(key) && takes(key)).map(({ key }) => key.split('/')[0]!)
  return [[...new Set(classes)], notes.map(note => note.split(' ').slice(0, 2).join(' '))]
}

t.test('a peering that was deleted after the backup is named', t => {
  const saved = clusterOf('here')
  const notesWith = (records: typeof saved) => {
    const present = new Map(records.map(each => [each.key, { ...each, createRevision: 1, modRevision: 1 }]))
    return planRestore({ saved, closed: new Map(), present, hasKey: true, managesAcl: true, keyFile: '' }).notes
  }
  t.same(notesWith(saved), [])
  t.match(notesWith(saved.filter(({ key }) => key !== keys.peering('peer-of-here'))), [/^Peerings that were ended .*: peer-of-here\. /])
  t.end()
})

t.test('the CA and what depends on it come with the cluster key only', t => {
  const [ca, peerings, acl] = ['The CA', 'These peerings', 'ACL tokens']
  t.same(restored('other', { hasKey: true }), [['ca', 'ca-key', 'peering', 'peering-secret', 'acl', 'kv'], [acl]])
  t.same(restored('other', {}), [
    ['peering', 'kv'],
    [ca, acl, peerings],
  ])
  t.same(restored('other', { managesAcl: true }), [
    ['peering', 'acl', 'kv'],
    [ca, acl, peerings],
  ])
  t.same(restored('other', { hasKey: true, isClosed: true }), [
    ['peering', 'kv'],
    [ca, acl, peerings],
  ])
  t.same(restored('other', { managesAcl: true, isClosed: true }), [
    ['peering', 'kv'],
    [ca, acl, peerings],
  ])
  t.end()
})

t.test('the same cluster keeps its CA, and the secrets that the archive cannot open', t => {
  t.same(restored('here', { hasKey: true }), [['peering', 'peering-secret', 'acl', 'kv'], []])
  t.same(restored('here', { managesAcl: true }), [['peering', 'peering-secret', 'acl', 'kv'], []])
  t.same(restored('here', { hasKey: true, isClosed: true }), [['peering', 'kv'], []])
  t.end()
})

t.test('nodes that joined the cluster keep their records, unless their CA comes with the archive', t => {
  const nodes = (cluster: string, names: string[]) => [
    record(keys.caConfiguration(), { clusterId: cluster }),
    record(keys.caRoot(cluster), { id: cluster, active: true }),
    record(keys.caKey(cluster)),
    ...names.flatMap(name => [
      record(keys.member(`id-${name}`), { id: `id-${name}`, name }),
      record(keys.node(name)),
      record(keys.service(name, 'web')),
    ]),
    ...['external', 'app-10'].flatMap(name => [record(keys.node(name)), record(keys.check(name, 'up'))]),
    record(keys.joinToken(cluster)),
  ]
  const plan = (from: string) => {
    const present = nodes('here', ['App-1', 'new'])
    const saved = nodes(from, ['app-1', 'removed'])
    const { replaces, takes } = planRestore({
      saved,
      closed: new Map(),
      present: new Map(present.map(each => [each.key, { ...each, createRevision: 1, modRevision: 1 }])),
      hasKey: true,
      managesAcl: true,
      keyFile: '/data/cluster-key',
    })
    const chosen = (from: typeof saved, isChosen: (key: string) => boolean) =>
      from.map(({ key }) => key).filter(key => !key.startsWith('ca') && isChosen(key))
    return { taken: chosen(saved, key => replaces(key) && takes(key)), kept: chosen(present, key => !replaces(key)) }
  }
  t.strictSame(plan('here'), {
    taken: ['node/external', 'check/external/up', 'node/app-10', 'check/app-10/up'],
    kept: ['member/id-App-1', 'node/app-1', 'service/app-1/web', 'member/id-new', 'node/new', 'service/new/web', 'join-token/here'],
  })
  const { taken, kept } = plan('other')
  t.strictSame([taken.length, taken.filter(key => key.startsWith('member/')), kept], [11, ['member/id-app-1', 'member/id-removed'], []])
  t.end()
})

t.test('a cluster that never had an ACL mode takes that of the archive with its tokens; otherwise the restore says that they differ', t => {
  const entry = { createRevision: 1, modRevision: 1 }
  const modes = ([before, present]: readonly [string, string?], hasKey = true) => {
    const saved = [...clusterOf('a').filter(({ key }) => key !== keys.aclMode()), record(keys.aclMode(), { mode: before })]
    const here = present === undefined ? [] : [record(keys.aclMode(), { mode: present })]
    const request = { saved, closed: new Map(), present: new Map(here.map(each => [each.key, { ...each, ...entry }])), managesAcl: false }
    const { replaces, notes } = planRestore({ ...request, hasKey, keyFile: '/data/cluster-key' })
    return [replaces(keys.aclMode()), notes.filter(note => note.includes('ACL mode')).map(note => note.replace(/[:;].*/, ''))]
  }
  t.same(modes(['enforce']), [true, ['The ACL mode is enforce, as it was in the saved cluster']])
  t.same(modes(['off']), [false, []])
  t.same(modes(['enforce', 'off']), [false, ['The ACL mode of the saved cluster was enforce, and here it is off']])
  t.same(modes(['enforce'], false), [false, ['The ACL mode of the saved cluster was enforce, and here it is off']])
  t.same(modes(['report', 'enforce']), [false, []])
  t.end()
})
