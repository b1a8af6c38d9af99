/** What a restore takes, by who asks for it and which secrets open. */
import t from 'tap'
import { keys } from '../../../../src/agent/state/catalog/keys.ts'
import { planRestore, type RestoreRequest } from '../../../../src/agent/state/backup/restore-plan.ts'
import { plainText } from '../../../../src/lib/text/advice.ts'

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
async function restored(from: string, access: { isTrusted?: boolean; isClosed?: boolean }): Promise<unknown> {
  const { isTrusted = false, isClosed = false } = access
  const archive = clusterOf(from)
  const sealed = [keys.caKey(from), keys.peeringSecrets(from), keys.aclToken(from)]
  const entry = { createRevision: 1, modRevision: 1 }
  const request: RestoreRequest = {
    saved: archive.filter(({ key }) => !isClosed || !sealed.includes(key)),
    closed: new Map(isClosed ? sealed.map(key => [key, 'k1']) : []),
    present: new Map(clusterOf('here').map(each => [each.key, { ...each, ...entry }])),
    isTrusted,
    keyFile: '/data/cluster-key',
  }
  const { replaces, takes, notes } = await planRestore(request)
  const classes = request.saved.filter(({ key }) => replaces(key) && takes(key)).map(({ key }) => key.split('/')[0]!)
  return [[...new Set(classes)], notes.map(note => plainText(note).split(' ').slice(0, 2).join(' '))]
}

t.test('a peering that was deleted after the backup is named', async t => {
  const saved = clusterOf('here')
  const notesWith = async (records: typeof saved) => {
    const present = new Map(records.map(each => [each.key, { ...each, createRevision: 1, modRevision: 1 }]))
    return (await planRestore({ saved, closed: new Map(), present, isTrusted: true, keyFile: '' })).notes.map(plainText)
  }
  t.same(await notesWith(saved), [])
  t.match(await notesWith(saved.filter(({ key }) => key !== keys.peering('peer-of-here'))), [
    /^Peerings that were deleted .*: peer-of-here\. /,
  ])
})

t.test('the CA and what depends on it come only for a trusted caller', async t => {
  const [ca, peerings, acl] = ['The CA', 'These peerings', 'ACL tokens']
  t.same(await restored('other', { isTrusted: true }), [
    ['ca', 'ca-key', 'peering', 'peering-secret', 'acl', 'kv'],
    [acl, 'Peerings of'],
  ])
  t.same(await restored('other', {}), [
    ['peering', 'kv'],
    [ca, acl, peerings],
  ])
  t.same(await restored('other', { isTrusted: true, isClosed: true }), [
    ['peering', 'kv'],
    [ca, acl, peerings],
  ])
  t.same(await restored('other', { isClosed: true }), [
    ['peering', 'kv'],
    [ca, acl, peerings],
  ])
})

t.test('the same cluster keeps its CA, and the secrets that the archive cannot open', async t => {
  t.same(await restored('here', { isTrusted: true }), [['peering', 'peering-secret', 'acl', 'kv'], []])
  t.same(await restored('here', { isTrusted: true, isClosed: true }), [['peering', 'kv'], []])
})

t.test('nodes that joined the cluster keep their records, unless their CA comes with the archive', async t => {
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
  const plan = async (from: string) => {
    const present = nodes('here', ['App-1', 'new'])
    const saved = nodes(from, ['app-1', 'removed'])
    const { replaces, takes } = await planRestore({
      saved,
      closed: new Map(),
      present: new Map(present.map(each => [each.key, { ...each, createRevision: 1, modRevision: 1 }])),
      isTrusted: true,
      order: from === 'here' ? 'older' : 'newer',
      keyFile: '/data/cluster-key',
    })
    const chosen = (from: typeof saved, isChosen: (key: string) => boolean) =>
      from.map(({ key }) => key).filter(key => !key.startsWith('ca') && isChosen(key))
    return { taken: chosen(saved, key => replaces(key) && takes(key)), kept: chosen(present, key => !replaces(key)) }
  }
  t.strictSame(await plan('here'), {
    taken: ['node/external', 'check/external/up', 'node/app-10', 'check/app-10/up'],
    kept: ['member/id-App-1', 'node/app-1', 'service/app-1/web', 'member/id-new', 'node/new', 'service/new/web', 'join-token/here'],
  })
  const { taken, kept } = await plan('other')
  t.equal(taken.length, 11, 'all records of the archive are restored')
  t.strictSame(
    taken.filter(key => key.startsWith('member/')),
    ['member/id-app-1', 'member/id-removed'],
    'the members come from the archive',
  )
  t.strictSame(kept, [], 'no present record is kept')
})

t.test(
  'a cluster that never had an ACL mode takes that of the archive with its tokens; otherwise the restore says that they differ',
  async t => {
    const entry = { createRevision: 1, modRevision: 1 }
    const modes = async ([before, present]: readonly [string, string?], isTrusted = true) => {
      const saved = [...clusterOf('a').filter(({ key }) => key !== keys.aclMode()), record(keys.aclMode(), { mode: before })]
      const here = present === undefined ? [] : [record(keys.aclMode(), { mode: present })]
      const request = { saved, closed: new Map(), present: new Map(here.map(each => [each.key, { ...each, ...entry }])) }
      const { replaces, notes } = await planRestore({ ...request, isTrusted, keyFile: '/data/cluster-key' })
      return [
        replaces(keys.aclMode()),
        notes
          .map(plainText)
          .filter(note => note.includes('ACL mode'))
          .map(note => note.replace(/[:;].*/, '')),
      ]
    }
    t.same(await modes(['enforce']), [true, ['The ACL mode is enforce, as it was in the saved cluster']])
    t.same(await modes(['off']), [false, []])
    t.same(await modes(['enforce', 'off']), [false, ['The ACL mode of the saved cluster was enforce, and here it is off']])
    t.same(await modes(['enforce'], false), [false, ['The ACL mode of the saved cluster was enforce, and here it is off']])
    t.same(await modes(['report', 'enforce']), [false, []])
  },
)
