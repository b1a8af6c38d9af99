// Tokens from their making to their end, in a whole agent: who is let in, until when, and who is woken by it.
import { existsSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import type { AccessControl } from '../../../../src/agent/identity/acl/access-control.ts'
import type { Resolved } from '../../../../src/agent/identity/acl/resolver.ts'
import { MeshError } from '../../../../src/lib/errors.ts'
import { anonymousAccessorId } from '../../../../src/mesh/acl/authorizer.ts'
import { managementPolicyId } from '../../../../src/mesh/acl/builtin-policies.ts'
import { AclPolicy, AclRole, AclToken } from '../../../../src/mesh/acl/records.ts'
import { agentParts, type AgentPartsOptions, type TestAgent } from '../../../support/scenes/agent-parts.ts'
import { FakeClock } from '../../../support/fake-clock.ts'
import { temporaryDirectory } from '../../../support/temporary-directory.ts'
import { until } from '../../../support/until.ts'

async function start(t: Test, options: AgentPartsOptions = {}): Promise<TestAgent & { acl: AccessControl }> {
  const agent = await agentParts({ grpc: false, acl: {}, ...options })
  t.teardown(() => agent.close())
  return { ...agent, acl: agent.parts.acl }
}

const token = (members: Partial<AclToken> = {}) => AclToken.parse(members)
const policy = (name: string, rules: string, members: Partial<AclPolicy> = {}) => AclPolicy.parse({ name, rules, ...members })
const link = (name: string) => ({ id: '', name })

/** What a secret may do, or why it may not do anything. */
function may(acl: AccessControl, secret: string, service = 'web'): string {
  const resolved = acl.resolver.resolve(secret)
  if (resolved instanceof MeshError) return resolved.message
  return (['read', 'write'] as const).filter(access => resolved.authorizer.allows('service', access, service)).join(' ')
}

t.test('the first management token is given once, and again to whoever can write the data directory', async t => {
  const { acl, dir } = await start(t)
  t.equal(may(acl, 'nosuchtoken'), 'ACL system must be bootstrapped before making any requests that require authorization: ACL not found')
  const first = await acl.bootstrap('')
  t.same(first.policies, [{ id: managementPolicyId, name: 'global-management' }])
  t.equal(may(acl, first.secretId), 'read write')
  t.equal(may(acl, 'nosuchtoken'), 'ACL not found')
  const refusal = await acl.bootstrap('').catch((error: MeshError) => error.message)
  const [, index] = /^Permission denied: ACL bootstrap no longer allowed \(reset index: (\d+)\)$/.exec(refusal as string)!
  writeFileSync(join(dir, 'acl-bootstrap-reset'), '3')
  await t.rejects(acl.bootstrap(''), { message: `Invalid bootstrap reset index (specified 3, reset index: ${index})` })
  writeFileSync(join(dir, 'acl-bootstrap-reset'), `${index}\n`)
  const second = await acl.bootstrap('2b778dd9-f5f1-6f29-b4b4-9a5fa948757a')
  t.equal(second.secretId, '2b778dd9-f5f1-6f29-b4b4-9a5fa948757a')
  t.same(may(acl, first.secretId), 'read write', 'the first token stays valid after the reset')
  t.same(may(acl, second.secretId), 'read write', 'the second token is a management token, too')
  t.notOk(existsSync(join(dir, 'acl-bootstrap-reset')), 'the file counts once')
  await t.rejects(acl.bootstrap(''), /no longer allowed/)
})

t.test('of many who ask for the first token at once, one is given it', async t => {
  const { acl } = await start(t)
  const asked = await Promise.allSettled(Array.from({ length: 8 }, () => acl.bootstrap('')))
  t.equal(asked.filter(each => each.status === 'fulfilled').length, 1)
  t.equal(acl.tokens.list().value.filter(each => each.policies?.length).length, 1)
})

t.test('a token may do what its policies, roles and identities say, and that at once', async t => {
  const { acl } = await start(t)
  const readers = await acl.policies.writePolicy(policy('readers', 'service "web" { policy = "read" }'))
  await acl.policies.writePolicy(policy('elsewhere', 'service "web" { policy = "write" }', { datacenters: ['dc9'] }))
  const role = await acl.policies.writeRole(AclRole.parse({ name: 'web-team', policies: [link('elsewhere')] }))
  const made = await acl.tokens.create(token({ policies: [link('readers')], roles: [link('web-team')] }))
  t.equal(may(acl, made.secretId), 'read')
  await acl.policies.writeRole({ ...role, serviceIdentities: [{ serviceName: 'web' }] })
  t.equal(may(acl, made.secretId), 'read write')
  await acl.policies.writePolicy({ ...readers, rules: 'service "web" { policy = "deny" }' })
  t.equal(may(acl, made.secretId), '', 'a denial counts before what the role gives')
  await acl.policies.deletePolicy(readers.id)
  t.equal(may(acl, made.secretId), 'read write')
  t.same(acl.tokens.read(made.accessorId).value?.policies, [], 'a link that leads nowhere is not shown')
  await acl.policies.deleteRole(role.id)
  t.equal(may(acl, made.secretId), '')
})

t.test('a token may live for a month, and for as long as Consul takes', async t => {
  const { acl } = await start(t)
  const hour = 3_600_000
  const made = await acl.tokens.create(token({ expirationTtlMs: 720 * hour }))
  const leftMs = Date.parse(made.expirationTime!) - Date.now()
  t.ok(leftMs > 719 * hour && leftMs <= 720 * hour)
  await t.rejects(acl.tokens.create(token({ expirationTtlMs: 59_000 })), { message: /cannot be less than 1m0s in the future/ })
})

t.test('who waits with a token is woken when it is revoked or when its rules change', async t => {
  const { acl, parts } = await start(t)
  const readers = await acl.policies.writePolicy(policy('readers', 'service "web" { policy = "read" }'))
  const made = await acl.tokens.create(token({ policies: [link('readers')] }))
  const waiting = () => {
    const resolved = acl.resolver.resolve(made.secretId)
    if (resolved instanceof MeshError) throw resolved
    return parts.tables.waitFor(resolved.topics, parts.tables.revision, 60_000)
  }
  const changed = waiting()
  await acl.policies.writePolicy({ ...readers, rules: '' })
  t.ok(await changed)
  const revoked = waiting()
  t.ok(await acl.tokens.delete(made.accessorId))
  t.ok(await revoked)
  t.match(may(acl, made.secretId), /ACL not found$/)
  t.notOk(await acl.tokens.delete(made.accessorId))
})

const ofWeb = { serviceIdentities: [{ serviceName: 'web' }] }

async function sessionOf(acl: AccessControl, owner: AclToken): Promise<AclToken> {
  return acl.tokens.signIn((await acl.tokens.createLink(owner.secretId)).secretId)
}

t.test('a session has the present permissions of the token that made its link, and ends with that token', async t => {
  const clock = new FakeClock()
  const { acl, parts } = await start(t, { clock })
  const owner = await acl.tokens.create(token(ofWeb))
  const session = await sessionOf(acl, await sessionOf(acl, owner))
  const link = await acl.tokens.createLink(owner.secretId)
  t.equal(may(acl, session.secretId), 'read write')
  await acl.tokens.update({ ...owner, serviceIdentities: [{ serviceName: 'db' }] })
  t.equal(may(acl, session.secretId), 'read', 'the session loses what the token has lost')
  await t.rejects(acl.tokens.clone(session.accessorId, ''), /clone that token instead/)
  await t.rejects(acl.tokens.update({ ...session, ...ofWeb }), /change that token instead/)

  const { topics } = acl.resolver.resolve(session.secretId) as Resolved
  const { revision } = parts.tables
  await acl.tokens.delete(owner.accessorId)
  t.ok(parts.tables.indexOf(topics) > revision, 'the blocking queries of the session are woken')
  t.match(may(acl, session.secretId), /ACL not found$/)
  t.type(acl.resolver.rulesOf(session.secretId), MeshError, 'client agents get no rules for it')
  await t.rejects(acl.tokens.signIn(link.secretId), /ACL not found/, 'an unused link ends, too')
  t.notOk(
    acl.tokens.list().value.some(each => each.signIn),
    'neither is listed',
  )

  await clock.advance(1)
  await acl.tokens.create(token({ ...ofWeb, accessorId: owner.accessorId }))
  t.match(may(acl, session.secretId), /ACL not found$/, 'a new token with the same accessor does not revive the session')
})

t.test('a session lasts 12 hours, and no longer than its token', async t => {
  const clock = new FakeClock()
  const { acl } = await start(t, { clock })
  const [lasting, brief] = [await acl.tokens.create(token()), await acl.tokens.create(token({ expirationTtlMs: 60_000 }))]
  t.equal(Date.parse((await sessionOf(acl, lasting)).expirationTime!), clock.nowMs() + 12 * 3_600_000)
  t.equal((await sessionOf(acl, brief)).expirationTime, brief.expirationTime)
})

t.test('a link signs in once, and signing out deletes only a session', async t => {
  const { acl } = await start(t)
  const owner = await acl.tokens.create(token(ofWeb))
  const link = await acl.tokens.createLink(owner.secretId)
  const uses = await Promise.allSettled([acl.tokens.signIn(link.secretId), acl.tokens.signIn(link.secretId)])
  const sessions = uses.flatMap(each => (each.status === 'fulfilled' ? each.value.secretId : []))
  t.equal(sessions.length, 1, 'one of two concurrent uses succeeds')
  await t.rejects(acl.tokens.signIn(sessions[0]!), /not the token of a sign-in link/)
  for (const secret of [sessions[0]!, owner.secretId]) await acl.tokens.signOut(secret)
  t.match(may(acl, sessions[0]!), /ACL not found$/)
  t.equal(may(acl, owner.secretId), 'read write')
})

t.test('an expired token is refused from that moment, and wakes who waits with it', async t => {
  const clock = new FakeClock()
  const { acl, parts } = await start(t, { clock })
  const made = await acl.tokens.create(token({ expirationTtlMs: 60_000, serviceIdentities: [{ serviceName: 'web' }] }))
  const kept = await acl.tokens.create(token({ serviceIdentities: [{ serviceName: 'web' }] }))
  const { topics } = acl.resolver.resolve(made.secretId) as Resolved
  const woken = parts.tables.waitFor(topics, parts.tables.revision, 60_000)
  await clock.advance(59_999)
  t.equal(may(acl, made.secretId), 'read write')
  await clock.advance(1)
  t.match(may(acl, made.secretId), /ACL not found$/)
  await until('the expiry is recorded', async () => {
    await clock.advance(15_000)
    return parts.tables.indexOf(topics) > made.modifyIndex
  })
  t.ok(await woken)
  t.same(acl.tokens.read(made.accessorId).value, undefined, 'the expired token cannot be read')
  t.same(may(acl, kept.secretId), 'read write', 'the other token stays valid')
})

t.test('a token that a wrong clock expired stays expired until it is reinstated, and never beyond its end', async t => {
  const clock = new FakeClock()
  const { acl, parts } = await start(t, { clock })
  const beganMs = clock.nowMs()
  const request = token({ expirationTtlMs: 3_600_000, serviceIdentities: [{ serviceName: 'web' }] })
  const [made, other] = [await acl.tokens.create(request), await acl.tokens.create(request)]
  const { revision } = parts.tables
  clock.setWallClock(beganMs + 7_200_000)
  await clock.advance(1000)
  await until('the expiry is recorded', async () => parts.tables.indexOf(['acl-token']) > revision)
  t.same(acl.tokens.expiredEarly(), [], 'by this clock, they expired in time')
  await t.rejects(acl.tokens.reinstate(made.accessorId), { message: /ended at/ })
  clock.setWallClock(beganMs)
  t.match(may(acl, made.secretId), /ACL not found$/, 'the clock revives nothing')
  t.equal(acl.tokens.expiredEarly().length, 2, 'both are listed')
  t.match(await acl.tokens.reinstate(made.accessorId), { expirationTime: made.expirationTime }, 'it keeps its end')
  t.equal(may(acl, made.secretId), 'read write')
  await acl.tokens.create({ ...request, secretId: other.secretId })
  t.same(acl.tokens.expiredEarly(), [], 'a new token with its secret replaces an expired one')
})

t.test('of the expired tokens, the thousand with the latest ends are kept', async t => {
  const clock = new FakeClock()
  const { acl } = await start(t, { clock })
  const beganMs = clock.nowMs()
  const made = await Promise.all(Array.from({ length: 1002 }, (_, i) => acl.tokens.create(token({ expirationTtlMs: 3_600_000 + i }))))
  const earlyAtStart = () => {
    clock.setWallClock(beganMs)
    const ids = acl.tokens.expiredEarly().map(each => each.accessorId)
    clock.setWallClock(beganMs + 7_200_000)
    return ids
  }
  await until('two are deleted', async () => {
    await clock.advance(1000)
    const ids = earlyAtStart()
    return ids.length === 1000 && made.slice(2).every(each => ids.includes(each.accessorId))
  })
  t.notOk(await acl.tokens.delete(made[0]!.accessorId), 'the earliest is gone')
})

t.test('a request without a token has the agent’s default token, or is anonymous', async t => {
  const { acl } = await start(t, { acl: { tokens: { agentRecovery: 'rescue' } } })
  t.equal(may(acl, ''), '')
  await acl.policies.writePolicy(policy('readers', 'service_prefix "" { policy = "read" }'))
  await acl.tokens.update(token({ accessorId: anonymousAccessorId, policies: [link('readers')] }))
  t.equal(may(acl, ''), 'read')
  const own = await acl.tokens.create(token({ serviceIdentities: [{ serviceName: 'web' }] }))
  acl.agentTokens.set('default', own.secretId)
  t.equal(may(acl, acl.agentTokens.get('default')), 'read write')
  await acl.tokens.delete(own.accessorId)
  t.match(may(acl, acl.agentTokens.get('default')), /ACL not found$/, 'one that was deleted does not widen into the anonymous one')
  const rescued = acl.resolver.resolve('rescue')
  if (rescued instanceof MeshError) throw rescued
  t.same(rescued.authorizer.allows('agent', 'write', 'alpha'), true, 'the recovery token may write its own agent')
  t.same(rescued.authorizer.allows('agent', 'write', 'beta'), false, 'it may not write another agent')
  t.same(rescued.authorizer.allows('acl', 'read'), false, 'it may not read ACLs')
  t.throws(() => acl.agentTokens.set('constructor', 'x'), { message: 'Token "constructor" is unknown' })
})

t.test('the operator’s own management token and kept agent tokens are there after a restart', async t => {
  const dir = temporaryDirectory('acl')
  const options: AgentPartsOptions = { grpc: false, dir, acl: { tokens: { initialManagement: 'root' }, enableTokenPersistence: true } }
  const before = await agentParts(options)
  const acl = before.parts.acl
  t.equal(may(acl, 'root'), 'read write')
  await t.rejects(acl.bootstrap(''), /no longer allowed/)
  acl.agentTokens.set('agent', 'kept')
  const root = acl.tokens.list().value.find(each => each.secretId === 'root')
  await acl.tokens.delete(root!.accessorId)
  t.equal(may(acl, 'root'), 'ACL not found')
  await before.close()
  const { acl: after } = await start(t, options)
  t.same([may(after, 'root'), after.agentTokens.get('agent')], ['read write', 'kept'], 'it is the way back in')
})

t.test('a restore with --with-deleted replaces all tokens, but the built-in tokens and policies remain', async t => {
  const { acl, parts, store } = await start(t, { acl: { tokens: { initialManagement: 'root' } } })
  const saved = await acl.tokens.create(token({ serviceIdentities: [{ serviceName: 'web' }] }))
  const { archive } = await parts.backup.save()
  const bytes = await archive.toArray()
  const later = await acl.tokens.create(token({ serviceIdentities: [{ serviceName: 'web' }] }))
  await acl.tokens.delete(saved.accessorId)
  await parts.backup.restore(bytes, { keyProof: '', isManagement: true, withDeleted: true })
  t.same(may(acl, saved.secretId), 'read write', 'the saved token is valid again')
  t.same(may(acl, later.secretId), 'ACL not found', 'a token created after the backup is gone')
  t.same(may(acl, 'root'), 'read write', 'the management token stays valid')
  // An archive of a cluster without access control lists.
  const { entries } = await store.list('acl/')
  await store.txn({ ops: entries.map(({ key }) => ({ op: 'delete', key })) })
  const { archive: bare } = await parts.backup.save()
  await parts.backup.restore(await bare.toArray(), { keyProof: '', isManagement: true })
  t.same(may(acl, 'root'), 'read write', 'the initial management token stays valid')
  t.same(may(acl, ''), '', 'the anonymous token exists and has no permissions')
  t.same(
    acl.policies.policies().value.map(each => each.name),
    ['builtin/global-read-only', 'global-management'],
  )
})

t.test('a restored token counts though its secret had another accessor meanwhile', async t => {
  const { acl, parts } = await start(t, { acl: { tokens: { initialManagement: 'root' } } })
  const id = (digit: number) => `${digit}0000000-0000-4000-8000-000000000000`
  const create = (digit: number) =>
    acl.tokens.create(token({ accessorId: id(digit), secretId: id(7), serviceIdentities: [{ serviceName: 'web' }] }))
  await create(5)
  const bytes = await (await parts.backup.save()).archive.toArray()
  for (const digit of [1, 9]) {
    await acl.tokens.delete(id(5))
    await create(digit)
    await parts.backup.restore(bytes, { keyProof: '', isManagement: true, withDeleted: true })
    t.equal(may(acl, id(7)), 'read write')
  }
})

t.test('a policy that cannot be read lets nobody in', async t => {
  const { acl, parts, store } = await start(t, { acl: { defaultPolicy: 'allow' } })
  const deny = await acl.policies.writePolicy(policy('no-secrets', 'service "web" { policy = "deny" }'))
  const made = await acl.tokens.create(token({ policies: [link('no-secrets')] }))
  t.same(may(acl, made.secretId), '', 'the policy denies web')
  t.same(may(acl, made.secretId, 'api'), 'read write', 'the default policy allows api')
  const value = Buffer.from(JSON.stringify({ ...deny, rules: 'service "web" { polcy = "deny" }' }))
  const { revision } = await store.txn({ ops: [{ op: 'put', key: `acl/policy/${deny.id}`, value }] })
  await parts.tables.reached(revision)
  t.match(may(acl, made.secretId, 'api'), /^Permission denied: policy .* cannot be read: Invalid service policy/)
  await store.txn({ ops: [{ op: 'put', key: `acl/token/${made.accessorId}`, value: Buffer.from('{}') }] })
  await parts.tables.current()
  t.same(
    [may(acl, 'undefined'), may(acl, made.secretId)].map(each => each.endsWith('ACL not found')),
    [true, true],
  )
})
