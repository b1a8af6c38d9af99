// Seeded histories of a real server with partners, guests, groups, partitions, tokens, backups and new hosts. The judge identifies a
// partner by its cluster and a partition by its creation, never by name. After a restore on a host that has the cluster's data:
//   - no call passes that both the backup and the replaced state refused;
//   - no revoked call, revoked certificate or removed certificate of a remaining guest is back;
//   - no deleted token, peering or partition is back without --with-deleted;
//   - the host's management token works.
// ISTHMUS_STEPS and ISTHMUS_SEED choose another run.
import assert from 'node:assert/strict'
import { randomUUID } from 'node:crypto'
import t from 'tap'
import { PeeringRecords } from '../../../../src/agent/mesh/peering/records.ts'
import { storedImports } from '../../../../src/agent/state/catalog/tables/stored-imports.ts'
import { PartitionStore } from '../../../../src/agent/state/store/partition-store.ts'
import { compileOrigin } from '../../../../src/mesh/authorization/authorize.ts'
import { importsOfCaller, mayImport } from '../../../../src/mesh/authorization/imports.ts'
import { compileSources } from '../../../../src/mesh/authorization/intention-sources.ts'
import { namesByConsumer } from '../../../../src/mesh/routing/exported.ts'
import { requestFacts } from '../../../../src/mesh/routing/forwarded.ts'
import { isDeep } from '../../../support/deep.ts'
import { quickElection, skipWithoutEtcd, startEtcd } from '../../../support/etcd.ts'
import { issue } from '../../../support/partner-pki.ts'
import { agentWithHttp } from '../../../support/scenes/agent-parts.ts'
import { runSeed, seeded } from '../../../support/seeded.ts'
import { eventually } from '../../../support/until.ts'

const steps = Number(process.env['ISTHMUS_STEPS'] ?? (isDeep ? 4000 : 200))
const stepsPerHistory = 50
t.setTimeout(600_000 + 500 * steps)

const [services, callers, names] = [
  ['api', 'db'],
  ['web', 'job'],
  ['acme', 'beta'],
]
const clusters = ['1', '2', '3'].map(digit => `${digit.repeat(8)}-1111-1111-1111-111111111111.consul`)
const certificates = ['one', 'two', 'three'].map(name => issue(name).cert)
const opening = 'partition guest connect connect connect share share write share token save'.split(' ')
const frequent = 'connect connect connect guest share share share unshare delete offboard save restore restoreDeleted'.split(' ')
/** Sequences about one name, service and caller, which random steps rarely make: a name changes hands, or a guest its certificate. */
const stories = [
  'connect share import save unshare|unimport|lose offboard|delete connect connect share import|token restore|restoreDeleted',
  'offboard guest save guest guest restore|restoreDeleted',
]
const requests = { read: requestFacts('GET', '/v1', []), administer: requestFacts('POST', '/admin', []) }

async function startHost(endpoints: string[] | undefined) {
  const root = randomUUID()
  const store = endpoints && { encrypt: Buffer.alloc(32, 1).toString('base64'), store: { etcd: { endpoints, prefix: randomUUID() } } }
  const agent = await agentWithHttp({
    config: { ...store, acl: { enabled: true, default_policy: 'deny', tokens: { initial_management: root } } },
  })
  const send = (method: string, path: string, body?: object) =>
    fetch(`${agent.url}/v1/${path}`, {
      method,
      headers: { 'X-Consul-Token': root },
      ...(body && { body: body instanceof ArrayBuffer ? body : JSON.stringify(body) }),
    })
  return { ...agent, send }
}
type Host = Awaited<ReturnType<typeof startHost>>

/** A partition's description is unique, and serves as its identity. */
function partitionsOf({ parts }: Host) {
  const others = parts.tables
    .partitions()
    .value.map(({ name, description }) => ({ name, id: description, tables: parts.tables.partition(name)! }))
  return [{ name: 'default', id: 'default', tables: parts.tables }, ...others]
}

/** Reads what the proxies of a host would enforce. Each call is `PARTITION PARTNER KIND SERVICE CALLER`, and a share's request. */
async function observe(host: Host) {
  const [passing, credentials, guestCertificates] = [new Set<string>(), new Set<string>(), new Map<string, string[]>()]
  const holders = new Map<string, string>()
  for (const { name: partition, id, tables } of partitionsOf(host)) {
    credentials.add(`partition ${id}`)
    const tokens = (await (await host.send('GET', `acl/tokens?partition=${partition}`)).json()) as any[]
    assert.ok(Array.isArray(tokens), "the host's management token works")
    for (const { AccessorID, Description } of tokens) if (Description === 'model') credentials.add(`token ${partition} ${AccessorID}`)
    const exports = namesByConsumer(tables.configEntry('exported-services', partition).value)
    const origins = partitionsOf(host)
      .filter(other => other.id !== id)
      .map(other => ({ key: `partition:${other.name}`, holder: other.id, exported: exports.partitions.get(other.name) }))
    for (const { id: peeringId, name, guest } of tables.peerings().value) {
      credentials.add(`peering ${peeringId}`)
      const holder = tables.trustBundle(name).value?.trustDomain
      if (!holder) continue
      holders.set(`${id} ${name}`, holder)
      origins.push({ key: name, holder, exported: exports.peers.get(name) })
      if (guest)
        guestCertificates.set(
          peeringId,
          guest.callers.flatMap(each => each.certificates),
        )
      for (const service of guest ? [] : services)
        for (const caller of callers)
          if (mayImport(importsOfCaller(storedImports(tables), caller), caller, service, name))
            passing.add(`${id} ${holder} import ${service} ${caller}`)
    }
    for (const { key, holder, exported } of origins)
      for (const service of services.filter(each => exported?.has(each) || exported?.has('*'))) {
        const { sources } = compileSources(each => tables.configEntry('service-intentions', each).value, service)
        const ruleOf = compileOrigin(
          sources.filter(each => each.peer === key),
          key,
          { defaultAction: 'deny', httpLike: true },
        )
        for (const caller of callers)
          for (const [what, request] of Object.entries(requests))
            if (ruleOf(caller).authorize(request).allow) passing.add(`${id} ${holder} share ${service} ${caller} ${what}`)
      }
  }
  return {
    passing,
    credentials,
    guestCertificates,
    holders,
    revokedLeaves: new Set(host.parts.tables.revoked().value.map(each => each.position)),
  }
}

async function simulate(seed: number, endpoints: string[] | undefined, counts: Record<string, number>): Promise<void> {
  const random = seeded(seed)
  const pick = <T>(...items: T[]) => items[Math.floor(random() * items.length)]!
  // Most steps of a history concern one partition, so that they build on each other.
  const focus = <T>(partitions: T[]) => partitions.at(seed % 2 === 0 ? 0 : -1)!
  const trace: string[] = []
  const count = (what: string, times = 1) => (counts[what] = (counts[what] ?? 0) + times)
  const check = (isTrue: unknown, text: string) => assert.ok(isTrue, `seed ${seed}: ${text}\n${trace.join('\n')}`)
  let host = await startHost(endpoints)
  /** The calls, credentials and certificates that were ended in the history which the host knows. */
  let ended = new Set<string>()
  let state = await observe(host)
  const lastHolders = new Map<string, string>()
  const backups: { archive: ArrayBuffer; state: typeof state; ended: Set<string> }[] = []
  const send = async (method: string, path: string, body?: object) => {
    const response = await host.send(method, path, body)
    const text = await response.text()
    trace.push(
      `  ${method} ${path} ${body instanceof ArrayBuffer ? '' : JSON.stringify(body)?.slice(0, 300)}: ${response.status} ${response.ok && !path.startsWith('snapshot') ? '' : text}`,
    )
    return response.ok
  }
  const setUp = async (partition: string) => {
    await send('PUT', `config?partition=${partition}`, { Kind: 'proxy-defaults', Name: 'global', Config: { protocol: 'http' } })
    await send('PUT', `config?partition=${partition}`, { Kind: 'mesh', Guests: { Domain: `${partition}.example` } })
  }
  await setUp('default')

  /** The remaining steps of a story, which all concern `subject`. */
  let planned: string[] = []
  let subject = ['', '', '']

  try {
    for (let step = 0; step < stepsPerHistory; step += 1) {
      const isPlanned = planned.length > 0
      if (!isPlanned) subject = [pick('acme', ...names), pick('api', ...services), pick(...callers, '*', '*')]
      const { name: partition, id, tables } = isPlanned || random() < 0.8 ? focus(partitionsOf(host)) : pick(...partitionsOf(host))
      const [name, service, caller] = subject as [string, string, string]
      const ask = (method: string, path: string, body?: object) => send(method, `${path}?partition=${partition}`, body)
      const write = (Kind: string, Name: string, fields: object) => ask('PUT', 'config', { Kind, Name, ...fields })
      const removed = () => eventually(() => tables.peering(name).value?.state !== 'DELETING')
      /** A lift concerns the partner that has the name, or had it last. */
      const lift = (kind: string) => {
        for (const each of ended) if (each.startsWith(`${id} ${lastHolders.get(`${id} ${name}`)} ${kind} ${service} `)) ended.delete(each)
      }
      const backup = isPlanned ? backups.at(-1)! : pick(...backups)
      const restore = (query: string) => (
        trace.push(`  backup ${backups.indexOf(backup)}`),
        send('PUT', `snapshot${query}`, backup.archive)
      )
      const actions: Record<string, () => Promise<unknown>> = {
        // The peer's side of a new peering only sends its trust bundle, so this step stores that as the importer does.
        async connect() {
          const bundle = { peer: name, trustDomain: pick(...clusters), rootPems: [], exportedPartition: '' }
          if (
            tables.trustBundle(name).value ||
            tables.peerings().value.some(each => state.holders.get(`${id} ${each.name}`) === bundle.trustDomain)
          )
            return
          if (!(await ask('POST', 'peering/token', { PeerName: name })) || random() < 0.15) return
          const store = partition === 'default' ? host.store : new PartitionStore(host.store, partition, () => tables.existsSince)
          const records = new PeeringRecords(store, tables)
          if ((await records.owners.wouldInherit(bundle)) && random() < 0.5) return
          trace.push(`  ${name} is ${bundle.trustDomain}`)
          await records.putTrustBundle(bundle)
        },
        guest: () => ask('PUT', `isthmus/guests/${name}`, { Callers: [{ Name: 'web', Certificates: [pick(...certificates)] }] }),
        delete: () => ask('DELETE', `peering/${name}`).then(removed),
        offboard: () => ask('POST', 'isthmus/offboard', { Peer: name }).then(removed),
        async share() {
          const terms = pick<object>({ Replace: true }, { Methods: ['GET'], Replace: true })
          if (await ask('PUT', 'isthmus/shares', { Services: [service], Callers: [`${caller}@${name}`], ...terms })) lift('share')
        },
        unshare: () =>
          ask('DELETE', 'isthmus/shares', pick<object>({ Services: [service], Callers: [`${caller}@${name}`] }, { Peers: [name] })),
        async import() {
          if (await ask('PUT', 'isthmus/imports', { Services: [`${service}@${name}`], Callers: [caller] })) lift('import')
        },
        unimport: () => ask('DELETE', 'isthmus/imports', { Services: [`${service}@${name}`], Callers: [caller] }),
        unshareTeam: () => send('DELETE', 'isthmus/shares', { Services: [service], Callers: [`team/${pick(...callers)}`] }),
        async write() {
          const origin = pick<object>({ Peer: name }, { SamenessGroup: 'all' }, { Partition: 'team' })
          await write('sameness-group', 'all', { Members: names.filter(() => random() < 0.7).map(Peer => ({ Peer })) })
          if (random() < 0.8)
            await write('service-intentions', pick(service, '*'), { Sources: [{ Name: caller, ...origin, Action: 'allow' }] })
          if (random() < 0.8) await write('exported-services', partition, { Services: [{ Name: pick(service, '*'), Consumers: [origin] }] })
        },
        lose: () =>
          ask('DELETE', `config/${pick(`service-intentions/${service}`, `exported-services/${partition}`, `imported-services/${name}`)}`),
        async token() {
          const own = [...state.credentials].find(each => each.startsWith(`token ${partition} `))?.split(' ')[2]
          if (own && random() < 0.6) await ask('POST', 'isthmus/evict', { Name: own })
          else await ask('PUT', 'acl/token', { Description: 'model', ServiceIdentities: [{ ServiceName: 'web' }] })
        },
        async partition() {
          if (await send('PUT', 'partition', { Name: 'team', Description: `team-${step}` })) return setUp('team')
          if (random() < 0.5) return
          await send('DELETE', 'partition/team?force')
          await eventually(() => !host.parts.tables.hasPartitions)
        },
        async save() {
          backups.push({ archive: await (await host.send('GET', 'snapshot')).arrayBuffer(), state, ended: new Set(ended) })
        },
        restore: () => restore(''),
        restoreDeleted: () => restore('?with-deleted'),
        async newHost() {
          await host.close()
          host = await startHost(endpoints)
          check(await restore(''), 'a new host accepts the backup')
          ended = new Set(backup.ended)
        },
      }
      const action = opening[step] ?? planned.shift() ?? pick(...Object.keys(actions), ...frequent)
      if (!isPlanned && step >= opening.length && random() < 0.12)
        planned = pick(stories[0]!, ...stories)
          .split(' ')
          .map(each => pick(...each.split('|')))
      trace.push(`${step} ${action}${action === 'save' ? ` ${backups.length}` : ''}`)
      await actions[action]!()

      const before = state
      state = await observe(host)
      for (const [key, holder] of state.holders) lastHolders.set(key, holder)
      if (action === 'newHost') {
        check(state.passing.symmetricDifference(backup.state.passing).size === 0, 'a new host allows the calls of its backup')
        continue
      }
      const certificatesIn = ({ guestCertificates }: typeof state) =>
        new Set([...guestCertificates].flatMap(([guest, all]) => all.map(each => `${guest} ${certificates.indexOf(each)}`)))
      if (action.startsWith('restore')) {
        for (const call of state.passing) {
          check(before.passing.has(call) || backup.state.passing.has(call), `${call} passes, although both states refuse it`)
          check(!ended.has(call), `${call} was revoked`)
        }
        for (const each of certificatesIn(state))
          check(!ended.has(each) || !before.guestCertificates.has(each.split(' ')[0]!), `the certificate ${each} was removed`)
        check(before.revokedLeaves.isSubsetOf(state.revokedLeaves), 'revoked certificates stay revoked')
        if (action === 'restore') for (const each of state.credentials) check(!ended.has(each), `${each} was deleted`)
        count('certificates stayed removed', certificatesIn(backup.state).intersection(ended).size)
        count('calls returned', state.passing.difference(before.passing).size)
        count('calls stayed revoked', backup.state.passing.intersection(ended).size)
        count(`credentials ${action === 'restore' ? 'stayed deleted' : 'returned'}`, backup.state.credentials.intersection(ended).size)
      }
      // A revocation ends a call, and a deletion a credential. Whatever works again is no longer ended.
      const isRevocation = /^(?:un|offboard)/.test(action)
      const lost =
        isRevocation && action !== 'offboard'
          ? before.passing
          : new Set([...before.passing].filter(each => isRevocation && each.includes(' share ')))
      const working = state.passing.union(state.credentials).union(certificatesIn(state))
      ended = ended
        .union(lost)
        .union(before.credentials)
        .union(action === 'guest' ? certificatesIn(before) : new Set<string>())
        .difference(working)
    }
  } finally {
    await host.close()
  }
}

for (const engine of ['LMDB', 'etcd'])
  await t.test(
    `restores on ${engine} bring back nothing that was ended (seed ${runSeed})`,
    { skip: engine === 'etcd' && skipWithoutEtcd },
    async t => {
      const etcd = engine === 'etcd' ? await startEtcd({ flags: quickElection }) : undefined
      t.teardown(() => etcd?.close())
      const counts: Record<string, number> = {}
      const first = runSeed * 100_000 + (etcd ? 50_000 : 0)
      for (let run = 0; run < steps / stepsPerHistory; run += 1) await simulate(first + run, etcd?.endpoints, counts)
      for (const what of [
        'calls returned',
        'calls stayed revoked',
        'certificates stayed removed',
        'credentials stayed deleted',
        'credentials returned',
      ])
        t.ok(counts[what]! > 0, `${counts[what]} ${what}`)
    },
  )
