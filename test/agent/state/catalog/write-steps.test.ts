// A change of config entries that exceeds one transaction is written in steps.
import t, { type Test } from 'tap'
import { actingAs } from '../../../../src/agent/lib/actor.ts'
import { changedTables, entrySetOf, snapshotOf } from '../../../../src/agent/state/catalog/entries/changed-tables.ts'
import { PartnerAccess, routedEntries } from '../../../../src/mesh/access/partner-access.ts'
import { parseConfigEntry } from '../../../../src/mesh/config/config-entry.ts'
import { isExportedToPeer } from '../../../../src/mesh/routing/exported.ts'
import type { EntrySet } from '../../../../src/mesh/validation/entry-set.ts'
import { agentParts } from '../../../support/scenes/agent-parts.ts'

/** Each service has an entry of 30 KiB, so that these exceed one transaction. */
const services = Array.from({ length: 40 }, (_, at) => `s${at}`)
const Meta = (version: string) => Object.fromEntries(Array.from({ length: 60 }, (_, at) => [`key${at}`, version.repeat(500)]))

const intentions = (Name: string, actions: Record<string, string>, version?: string) => ({
  Kind: 'service-intentions',
  Name,
  Sources: Object.entries(actions).map(([caller, Action]) => ({ Name: caller, Peer: 'acme', Action })),
  ...(version && { Meta: Meta(version) }),
})
const exports = (names: string[]) => ({
  Kind: 'exported-services',
  Name: 'default',
  Services: names.map(Name => ({ Name, Consumers: [{ Peer: 'acme' }] })),
})

function writesOf(bodies: object[]) {
  return bodies.map(body => {
    const parsed = parseConfigEntry(body)
    if (!parsed.ok) throw new Error(parsed.text)
    return { entry: parsed.value }
  })
}

function allowedCalls(set: EntrySet): Set<string> {
  const access = new PartnerAccess(routedEntries(set.get.bind(set), { partition: 'default', datacenter: 'dc1' }), { defaultAction: 'deny' })
  const exported = services.filter(name => isExportedToPeer(set.exports, name, 'acme'))
  const callers = (service: string) => ['web', 'other'].filter(name => access.of({ name, peer: 'acme' }, service).isOpen)
  return new Set(exported.flatMap(service => callers(service).map(name => `${name} => ${service}`)))
}

async function scene(t: Test, old: object[]) {
  const agent = await agentParts({ grpc: false, defaultAction: 'deny' })
  t.teardown(() => agent.close())
  const { configEntries, tables } = agent.parts
  const write = (bodies: object[]) => actingAs({ operation: 'config write' }, () => configEntries.writeAll(writesOf(bodies)))
  await write(old)
  return { ...agent, write, tables, configEntries }
}

const [first, second] = [services.slice(0, 20), services.slice(20)]
const cases: Record<string, [old: object[], next: object[]]> = {
  'a new wildcard waits for the denials': [
    [exports(services)],
    [intentions('*', { '*': 'allow' }), ...services.map(name => intentions(name, { web: 'deny' }, 'b'))],
  ],
  'a wildcard closes before the denials go': [
    [exports(services), intentions('*', { '*': 'allow' }), ...services.map(name => intentions(name, { web: 'deny' }))],
    [...services.map(name => intentions(name, { other: 'allow' }, 'b')), intentions('*', { '*': 'deny' })],
  ],
  'exports end first and begin last': [
    [exports(first), ...first.map(name => intentions(name, { other: 'allow' })), ...second.map(name => intentions(name, { web: 'allow' }))],
    [exports(second), ...services.map(name => intentions(name, { [first.includes(name) ? 'web' : 'other']: 'allow' }, 'b'))],
  ],
}

for (const [name, [old, next]] of Object.entries(cases)) {
  void t.test(`no step allows a call that the old and the new state refuse: ${name}`, async t => {
    const { write, tables } = await scene(t, old)
    const before = snapshotOf(tables)
    const { changes, steps } = (await write(next))!
    t.ok(steps > 1, 'the change takes several steps')
    const allowed = allowedCalls(entrySetOf(before)).union(allowedCalls(entrySetOf(tables)))
    // The steps consist of whole services here, so the state after each entry includes the state after each step.
    const states = changes.map((_, at) => allowedCalls(entrySetOf(changedTables(before, changes.slice(0, at + 1)))))
    t.strictSame([...new Set(states.flatMap(each => [...each.difference(allowed)]))], [])
    t.strictSame(await write(next), { changes: [], steps: 0, revoked: [] }, 'the change is complete')
  })
}

void t.test('a change without a safe order is refused before its first step', async t => {
  const { write, tables } = await scene(t, [exports(services), intentions('*', { web: 'allow' })])
  const stored = tables.configEntries().value
  const wildcard = intentions('*', { other: 'allow' })
  const next = [wildcard, ...services.map(name => intentions(name, { third: 'allow' }, 'b'))]
  await t.rejects(write(next), { code: 'too-large', message: 'service-intentions/*; first write these by themselves' })
  t.strictSame(tables.configEntries().value, stored, 'nothing is written')
  await write([wildcard])
  t.match(await write(next), { changes: { length: services.length } }, 'the advice works')
})

void t.test('linked services change in one step, and each change has a complete audit record', async t => {
  const { write, tables, store } = await scene(t, [])
  const names = Array.from({ length: 400 }, (_, at) => `s${at}`)
  const resolvers = names.map(Name => ({ Kind: 'service-resolver', Name, Redirect: { Service: `${Name}-v2` } }))
  const defaults = (suffix: string) => names.map(name => ({ Kind: 'service-defaults', Name: name + suffix, Protocol: 'http' }))
  t.ok((await write([...defaults(''), ...resolvers, ...defaults('-v2')]))!.steps > 1, 'the change takes several steps')
  const revisionOf = (name: string) => tables.configEntry('service-defaults', name).value!.modifyIndex
  t.strictSame(
    names.filter(name => revisionOf(name) !== revisionOf(`${name}-v2`)),
    [],
  )
  const records = (await store.list('audit/config')).entries.map(
    each => JSON.parse(Buffer.from(each.value).toString()) as { After?: object },
  )
  t.equal(records.filter(each => each.After).length, 1200)
})

void t.test('a change is validated again if another writer comes between its steps', async t => {
  const { write, configEntries, tables } = await scene(t, [])
  const review = configEntries.opensAccess
  configEntries.opensAccess = async (versions, changed) => {
    await write([
      { Kind: 'service-intentions', Name: 's0', Sources: [{ Name: 'web', Permissions: [{ Action: 'allow', HTTP: { PathPrefix: '/' } }] }] },
    ])
    return review(versions, changed)
  }
  await write([{ Kind: 'proxy-defaults', Name: 'global', Config: { protocol: 'http' } }])
  const next = [exports(services), ...services.map(Name => ({ Kind: 'service-defaults', Name, Protocol: 'tcp', Meta: Meta('b') }))]
  await t.rejects(write(next), { message: 'incompatible with L7 intentions permissions' })
  t.equal(tables.configEntries('service-defaults').value.length, 0)
})
