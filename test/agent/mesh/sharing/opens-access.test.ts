// A copy of a config entry is written back after another writer has changed the entry.
import t, { type Test } from 'tap'
import { type ConfigEntry, parseConfigEntry } from '../../../../src/mesh/config/config-entry.ts'
import { configEntryName } from '../../../../src/mesh/validation/config-entry-check.ts'
import { agentParts } from '../../../support/scenes/agent-parts.ts'

function entryOf(body: object): ConfigEntry {
  const parsed = parseConfigEntry(body)
  if (!parsed.ok) throw new Error(parsed.text)
  return parsed.value
}

/** `write` returns the entry with the indexes that a reader would get afterwards. */
async function scene(t: Test) {
  const agent = await agentParts({ grpc: false, defaultAction: 'deny' })
  t.teardown(() => agent.close())
  const { configEntries, tables } = agent.parts
  const write = async (body: object) => {
    const entry = entryOf(body)
    await configEntries.write(entry)
    const { createIndex, modifyIndex } = tables.configEntry(entry.kind, configEntryName(entry)).value!
    return { ...body, CreateIndex: createIndex, ModifyIndex: modifyIndex }
  }
  await write({ Kind: 'proxy-defaults', Name: 'global', Config: { protocol: 'http' } })
  return { configEntries, write }
}

const intentions = (...Sources: object[]) => ({ Kind: 'service-intentions', Name: 'api', Sources })
const [web, acme] = [{ Name: 'web' }, { Name: 'host', Peer: 'acme' }]
const allow = (caller: object, more = {}) => ({ ...caller, Action: 'allow', ...more })
const deny = (caller: object) => ({ ...caller, Action: 'deny' })
const only = (caller: object, HTTP: object) => ({ ...caller, Permissions: [{ Action: 'allow', HTTP }] })
const exported = (Name: string, to: object = { Peer: 'acme' }) => ({
  Kind: 'exported-services',
  Name: 'default',
  Services: [{ Name, Consumers: [to] }],
})
const imported = (item: object) => ({ Kind: 'imported-services', Name: 'acme', Services: [{ Name: 'db', Callers: ['web'], ...item }] })
const group = (...peers: string[]) => ({ Kind: 'sameness-group', Name: 'all', Members: peers.map(Peer => ({ Peer })) })
const ingress = (...names: string[]) => ({
  Kind: 'ingress-gateway',
  Name: 'edge',
  Listeners: [{ Port: 8080, Protocol: 'http', Services: names.map(Name => ({ Name })) }],
})
const defaults = (fields: object) => ({ Kind: 'service-defaults', Name: 'api', Protocol: 'http', ...fields })
const router = (Service: string) => ({
  Kind: 'service-router',
  Name: 'api',
  Routes: [{ Match: { HTTP: { PathPrefix: '/x' } }, Destination: { Service } }],
})
const provider = (...Audiences: string[]) => ({
  Kind: 'jwt-provider',
  Name: 'sso',
  Meta: { 'isthmus-any-audience': 'true' },
  JSONWebKeySet: { Local: { Filename: '/keys' } },
  Audiences,
})
const limited = (RequestsPerSecond: number) => ({ Kind: 'mesh', PeerLimits: [{ Peer: '*', RequestsPerSecond }] })

const cases: Record<string, [wide: object, narrow: object, ...others: object[]]> = {
  "a partner's paths": [intentions(allow(acme)), intentions(only(acme, { PathPrefix: '/public' })), exported('api')],
  'a partner without an export': [intentions(allow(acme)), intentions(deny(acme))],
  'a local caller': [intentions(allow({ Name: '*' })), intentions(allow({ Name: '*' }), deny(web))],
  'a regular expression': [intentions(only(web, { PathRegex: '/a.*' })), intentions(only(web, { PathExact: '/a/b' }))],
  'a quota': [intentions(allow(acme, { Limits: { RequestsPerSecond: 9 } })), intentions(allow(acme, { Limits: { RequestsPerSecond: 1 } }))],
  'an expiry': [
    intentions(allow(acme, { ExpiresAt: '2099-01-01T00:00:00Z' })),
    intentions(allow(acme, { ExpiresAt: '2098-01-01T00:00:00Z' })),
  ],
  'an export': [exported('*'), exported('api')],
  'an import': [imported({ Callers: ['*'] }), imported({})],
  'an origin': [imported({ AllowedOrigins: ['https://app.example'] }), imported({})],
  'a member of a group': [group('acme', 'west'), group('west'), group('west'), exported('api', { SamenessGroup: 'all' })],
  'a route': [router('api'), router('closed'), exported('api'), intentions(allow(acme))],
  'a gateway': [ingress('api', 'db'), ingress('db'), intentions(allow({ Name: 'edge' }))],
  'an exposed path': [defaults({ Expose: { Paths: [{ Path: '/health', LocalPathPort: 80, ListenerPort: 81 }] } }), defaults({})],
  'a limit of connections': [defaults({}), defaults({ MaxInboundConnections: 5 })],
  'an audience': [provider(), provider('api')],
  'the limits of peers': [limited(9), limited(1)],
}

for (const [name, [wide, narrow, ...others]] of Object.entries(cases))
  t.test(`an outdated copy may narrow but not widen ${name}`, async t => {
    const { write } = await scene(t)
    for (const each of others) await write(each)
    const wideCopy = await write(wide)
    const narrowCopy = await write(narrow)
    await t.rejects(write(wideCopy), { code: 'conflict', message: /has changed since this copy was read/ })
    await write(wide)
    await t.resolves(write(narrowCopy), 'a copy that ends access is written')
  })

t.test('only an outdated copy of the stored entry is reviewed', async t => {
  const { configEntries, write } = await scene(t)
  const edited = { ...(await write(intentions(deny(web)))), ...intentions(allow(web)) }
  await t.resolves(write(edited), 'a current copy opens access')
  await t.resolves(write(edited), 'the same copy is written again')
  const { ModifyIndex } = await write(intentions(deny(web)))
  t.equal(await configEntries.write(entryOf(edited), ModifyIndex), true, 'check-and-set overrides the index of the copy')
  await write(intentions(deny(web)))
  await t.resolves(write({ ...edited, CreateIndex: 1 }), "another cluster's entry is written")
})

t.test('an outdated copy is refused if sample calls cannot tell its effect', async t => {
  const { write } = await scene(t)
  const copy = await write(intentions(only(web, { PathRegex: '/a|/b' })))
  await write(intentions(only(web, { PathExact: '/b' })))
  await t.rejects(write(copy), { code: 'conflict' })
})

t.test('a change during the review is not overwritten', async t => {
  const { configEntries, write } = await scene(t)
  const copy = await write(intentions(allow(web)))
  await write(intentions(allow(web), allow(acme)))
  const review = configEntries.opensAccess
  configEntries.opensAccess = async (versions, changed) => {
    const opens = await review(versions, changed)
    await write(intentions(deny(web)))
    return opens
  }
  await t.rejects(write(copy), { code: 'conflict' })
})
