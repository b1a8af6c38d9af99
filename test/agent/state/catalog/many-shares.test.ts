// With many peers, a write handles only the peers that it changes. The store, the tables, the audit log and a proxy must still agree.
import { get } from 'node:http'
import t, { type Test } from 'tap'
import { keys } from '../../../../src/agent/state/catalog/keys.ts'
import type { Resource } from '../../../../src/mesh/snapshot/snapshot.ts'
import { offboardPath } from '../../../../src/wire/sharing/access-report.ts'
import { auditPath, changeLines, type AuditRecord } from '../../../../src/wire/views/audit.ts'
import { guestsPath } from '../../../../src/wire/sharing/guests.ts'
import { internalApi } from '../../../../src/wire/proxies/internal-api.ts'
import { sharesPath, type ShareRow } from '../../../../src/wire/sharing/shares.ts'
import { deltasHeader } from '../../../../src/wire/snapshots/snapshot-deltas.ts'
import { decodeChange, SnapshotReader } from '../../../../src/wire/snapshots/snapshot-reader.ts'
import { isDeep } from '../../../support/deep.ts'
import { agentWithHttp } from '../../../support/scenes/agent-parts.ts'
import { issue } from '../../../support/partner-pki.ts'
import { call } from '../../../support/processes.ts'
import { seeded } from '../../../support/seeded.ts'
import { eventually, until } from '../../../support/until.ts'
import { hasExpired } from '../../../../src/mesh/sharing/share-state.ts'
import { capabilityHeaders, ownCapabilities } from '../../../../src/wire/snapshots/proxy-capabilities.ts'

const guests = Array.from({ length: 160 }, (_, i) => `guest-${i}`)
const { cert } = issue('web')

/** All guests but the first have a share of `api`. */
async function scene(t: Test) {
  const agent = await agentWithHttp({ sidecarPorts: { min: 21_000, max: 21_255 } })
  t.teardown(() => agent.close())
  const send = (method: string, path: string, json?: object) => {
    const body = json && JSON.stringify(json)
    return call(agent.server.port, path, { method, body, headers: body ? { 'Content-Length': `${body.length}` } : {} })
  }
  const ask = async (method: string, path: string, json?: object): Promise<any> => {
    const answer = await send(method, path, json)
    if (answer.status !== 200) throw new Error(`${answer.status} ${answer.text}`)
    return answer.json
  }
  const share = (method: string, names: string[], terms = {}) =>
    ask(method, sharesPath, { Services: ['api'], Callers: names.map(each => `web@${each}`), ...terms })
  await ask('PUT', '/v1/config', { Kind: 'proxy-defaults', Name: 'global', Config: { protocol: 'http' } })
  await ask('PUT', '/v1/config', { Kind: 'mesh', Guests: { Domain: 'partners.example' } })
  await Promise.all(guests.map(name => ask('PUT', `${guestsPath}/${name}`, { Callers: [{ Name: 'web', Certificates: [cert] }] })))
  for (let at = 1; at < guests.length; at += 50) await share('PUT', guests.slice(at, at + 50))

  /** Follows the snapshot of the sidecar of `api`, without confirming changes. */
  const follow = async (headers = {}) => {
    await ask('PUT', '/v1/agent/service/register', { Name: 'api', Port: 9000, Connect: { SidecarService: {} } })
    const stream = { bytes: 0, revision: 0, resources: new Map() as ReadonlyMap<string, Resource> }
    const reader = new SnapshotReader({
      decode: decodeChange,
      onSync: (resources, { revision }) => Object.assign(stream, { resources: new Map(resources), revision }),
    })
    const request = get(
      agent.url + internalApi.snapshot('api-sidecar-proxy'),
      { headers: { ...capabilityHeaders(ownCapabilities), ...headers } },
      response => response.on('error', () => {}).on('data', (chunk: Buffer) => ((stream.bytes += chunk.length), reader.push(chunk))),
    )
    t.teardown(() => void request.on('error', () => {}).destroy())
    await until('the first snapshot', async () => stream.revision > 0)
    return stream
  }
  return { agent, send, ask, share, follow }
}

const sourcesIn = ({ resources }: { resources: ReadonlyMap<string, Resource> }) => (resources.get('intentions/api')!.value as any).sources

t.test('one share is sent to a sidecar without the others, unless the sidecar reads no deltas', async t => {
  const { share, follow } = await scene(t)
  const [current, earlier] = [await follow({ [deltasHeader]: '1' }), await follow()]
  current.bytes = earlier.bytes = 0
  await share('PUT', ['guest-0'])
  await until('both have the share', async () => [current, earlier].every(each => sourcesIn(each).length === guests.length))
  t.ok(current.bytes < 2500, `a delta has ${current.bytes} bytes`)
  t.ok(earlier.bytes > 15_000, `the whole resources have ${earlier.bytes} bytes`)
  t.strictSame(current.resources, earlier.resources, 'both have the same snapshot')
})

t.test('after any changes, the tables equal the store, and deltas give the whole snapshot', async t => {
  const { agent, ask, share, follow } = await scene(t)
  const stream = await follow({ [deltasHeader]: '1' })
  const random = seeded(1)
  const any = <T>(...list: T[]) => list[Math.floor(random() * list.length)]!
  const some = () => [...new Set(Array.from({ length: any(1, 1, 3) }, () => any(...guests)))]
  const rewrite = async (change: (entry: any) => object) =>
    ask('PUT', '/v1/config', change(await ask('GET', '/v1/config/service-intentions/api')))
  const changes = [
    () => share('PUT', some(), { Replace: true }),
    () => share('PUT', some(), { Replace: true, Paths: ['/v1'], Methods: ['get'], TTL: '1h', Limits: { RequestsPerSecond: 5 } }),
    () => share('DELETE', some()),
    () => rewrite(entry => ({ ...entry, Meta: { 'isthmus-audit': any('true', 'false') } })),
    () => rewrite(entry => ({ ...entry, Sources: entry.Sources.toReversed() })),
    () =>
      ask('PUT', '/v1/config', { Kind: 'service-intentions', Name: '*', Sources: [{ Name: '*', Peer: any(...guests), Action: 'deny' }] }),
  ]
  for (let step = 0; step < (isDeep ? 300 : 25); step += 1) {
    await any(...changes)()
    for (const [kind, name] of [
      ['service-intentions', 'api'],
      ['exported-services', 'default'],
    ] as const) {
      const { value, createRevision: createIndex, modRevision: modifyIndex } = (await agent.store.get(keys.configEntry(kind, name)))!
      const stored = { ...JSON.parse(Buffer.from(value).toString()), createIndex, modifyIndex }
      t.strictSame(agent.parts.tables.configEntry(kind, name).value, stored, `step ${step}: the ${kind} entry`)
    }
    const whole = agent.parts.snapshots.snapshot('api-sidecar-proxy')!.value
    await until('the change has arrived', async () =>
      whole.every(each => stream.resources.get(`${each.kind}/${each.name}`)?.version === each.version),
    )
    const expected = new Map(
      whole.map(each => [`${each.kind}/${each.name}`, decodeChange(JSON.parse(JSON.stringify(each)), '', undefined)]),
    )
    t.strictSame(stream.resources, expected, `step ${step}: the snapshot`)
    const { Sources, Meta } = await ask('GET', '/v1/config/service-intentions/api')
    t.strictSame(
      sourcesIn(stream).flatMap((each: any) => (each.destination === 'api' ? [[each.peer, each.expiresAt, each.audit === true]] : [])),
      Sources.map((each: any) => [each.Peer, each.ExpiresAt, Meta?.['isthmus-audit'] === 'true']),
      `step ${step}: the sidecar's sources`,
    )
  }
})

t.test('the audit log and the response name only the changed peer', async t => {
  const { ask, share } = await scene(t)
  const lastLines = async (kind: string) => changeLines(((await ask('GET', `${auditPath}?kind=${kind}`)) as AuditRecord[]).at(-1)!)
  const added = ['+ exported-services/default: api to guest-0', '+ service-intentions/api: web@guest-0 (all)']
  t.strictSame((await share('PUT', ['guest-0'])).Diff, added, 'the response to a share')
  t.strictSame(await lastLines('exported-services'), ['+ Services: {"Name":"api","Consumers":[{"Peer":"guest-0"}]}'], 'a new export')
  await share('DELETE', ['guest-7'])
  t.strictSame(await lastLines('exported-services'), ['- Services: {"Name":"api","Consumers":[{"Peer":"guest-7"}]}'], 'a removed export')
  t.match(await lastLines('service-intentions'), [/^- Sources: .*"guest-7"/], 'a removed source')
})

t.test('an invalid share among many is refused, with its position in the whole entry', async t => {
  const { send } = await scene(t)
  const refusal = await send('PUT', sharesPath, { Services: ['api'], Callers: ['w*b@guest-0'] })
  t.match(refusal.text, /Sources\[159\]\.Name: wildcard character/)
})

t.test('a share that is too large is refused with advice, and a revocation of any size succeeds', async t => {
  const { send, ask } = await scene(t)
  const services = ['a', 'b', 'c']
  const Paths = Array.from({ length: 20 }, (_, i) => `/${String(i).repeat(50)}`)
  const body = (Services: string[], names: string[]) => ({ Services, Callers: names.map(each => `web@${each}`), Paths })
  for (const service of services) for (const at of [1, 51]) await ask('PUT', sharesPath, body([service], guests.slice(at, at + 50)))
  const refusal = await send('PUT', sharesPath, body(services, ['guest-0']))
  t.match(refusal, { status: 413, text: /more than 960 KiB.* a, b, c; share these services one at a time/ }, 'three services at once')
  for (const service of services) await ask('PUT', sharesPath, body([service], ['guest-0']))

  const sharesOf = async (peer: string) => (await ask('GET', sharesPath)).filter((row: ShareRow) => row.Peer === peer).length
  t.equal(await sharesOf('guest-0'), 3, 'the advice works')
  const { Diff } = await ask('DELETE', sharesPath, { Peers: ['guest-0'] })
  t.equal(Diff.length, 6, 'unshare lists three exports and three intentions')
  t.equal(await sharesOf('guest-0'), 0, 'after unshare')
  await ask('POST', offboardPath, { Peer: 'guest-1' })
  t.equal(await sharesOf('guest-1'), 0, 'after offboard')
  t.equal(await sharesOf('guest-2'), 4, 'other guests keep their shares')
})

t.test('an expiry is stored although the exports and the intentions do not fit into one transaction', async t => {
  const { agent, ask, share } = await scene(t)
  const { tables } = agent.parts
  await share('PUT', ['west'], { Members: ['api-0'] })
  const { Services } = await ask('GET', '/v1/config/exported-services/default')
  const Consumers = guests.slice(1).map(Peer => ({ Peer }))
  const others = Array.from({ length: 190 }, (_, i) => ({ Name: `service-${i}`, Consumers }))
  await ask('PUT', '/v1/config', { Kind: 'exported-services', Name: 'default', Services: [...Services, ...others] })
  const Paths = Array.from({ length: 20 }, (_, i) => `/${String(i).repeat(50)}`)
  for (const at of [1, 51]) await share('PUT', guests.slice(at, at + 50), { Paths })
  await share('PUT', ['west'], { TTL: '1s' })
  const source = () => tables.configEntry('service-intentions', 'api').value!.sources.find(each => each.peer === 'west')!
  await eventually(() => hasExpired(source()))
  t.notMatch(JSON.stringify(tables.configEntry('exported-services', 'default').value), '"west"', 'the exports are removed')
  t.match(source(), { beforeExpiry: { members: ['api-0'] } }, 'the members are recorded for a renewal')
})
