/** An agent stays a node of its cluster: its certificate is renewed in time, and after a long absence or a removal it joins again. */
import { join as pathTo } from 'node:path'
import t, { type Test } from 'tap'
import { Connection } from '../../../../src/agent/client/link/connection.ts'
import { validityOf } from '../../../../src/agent/client/link/identity.ts'
import { Membership, type MembershipOptions } from '../../../../src/agent/client/link/membership.ts'
import { keys } from '../../../../src/agent/state/catalog/keys.ts'
import { systemClock } from '../../../../src/lib/clock.ts'
import { MeshError } from '../../../../src/lib/errors.ts'
import { createLogger, silentLogger } from '../../../../src/lib/log.ts'
import { decodeJoinToken, encodeJoinToken } from '../../../../src/wire/cluster/join-token.ts'
import { eventually } from '../../../support/until.ts'
import { temporaryDirectory } from '../../../support/temporary-directory.ts'
import { joinScene, type JoinScene } from '../../mesh/members/join-scene.ts'
import { holdTimers } from '../../../support/timers.ts'

const hourMs = 3_600_000

const joinConfigOf = async ({ address, tokens }: JoinScene) => ({
  addresses: [address],
  caFiles: [],
  token: (await tokens.create({})).text,
})

/** One clock for the CA and the agent. The TLS connections go by the real time. */
async function member(t: Test, scene: JoinScene, options: Partial<MembershipOptions> = {}) {
  const { clock, address, tokens } = scene
  const membership = await Membership.open({
    applicant: { node: 'app-1', datacenter: undefined, nodeId: '', domain: 'consul' },
    joinConfig: { addresses: [address], caFiles: [], token: (await tokens.create({ uses: 2 })).text },
    directory: pathTo(temporaryDirectory('ca'), 'client'),
    retryIntervalMs: 30_000,
    maxAttempts: Infinity,
    clock,
    logger: silentLogger(),
    random: () => 0.5,
    ...options,
  })
  t.teardown(() => membership.close())
  const connection = new Connection({
    addresses: () => membership.addresses,
    identity: () => membership.identity,
    onRefused: () => membership.refused(),
    clock: systemClock,
    logger: silentLogger(),
  })
  t.teardown(() => connection.close())
  await connection.open()
  membership.follow(connection)
  return { membership, connection }
}

void t.test('the certificate is renewed between 60 and 90 % of its life, and brings new roots', async t => {
  const scene = await joinScene(t)
  const { membership } = await member(t, scene)
  const first = membership.identity
  await scene.clock.advance(52 * hourMs)
  t.equal(membership.identity, first)
  await scene.ca.rotate()
  await scene.clock.advance(2 * hourMs)
  await eventually(() => membership.identity !== first)
  const { nodeId, privateKeyPem, roots, certPem } = membership.identity
  t.same(nodeId, first.nodeId, 'the node ID is unchanged')
  t.same(privateKeyPem, first.privateKeyPem, 'the private key is unchanged')
  t.same(roots.length, 2, 'the renewal brings the new root')
  t.ok(validityOf({ certPem }).validBeforeMs > scene.clock.nowMs() + 70 * hourMs)
})

void t.test('a certificate with a long life is renewed within three days, for servers that announce no new roots', async t => {
  const scene = await joinScene(t)
  await scene.ca.setConfiguration({ Provider: 'consul', Config: { LeafCertTTL: '2000h' } })
  const { membership } = await member(t, scene)
  const first = membership.identity
  await scene.clock.advance(55 * hourMs)
  await eventually(() => membership.identity !== first)
  t.ok(validityOf(membership.identity).validBeforeMs > scene.clock.nowMs() + 1990 * hourMs)
})

void t.test('an agent that was away for weeks goes on as the same node, without a token', async t => {
  const scene = await joinScene(t)
  const directory = pathTo(temporaryDirectory('ca'), 'client')
  const { membership, connection } = await member(t, scene, { directory })
  const { nodeId } = membership.identity
  membership.close()
  connection.close()
  scene.clock.setWallClock(scene.clock.nowMs() + 500 * hourMs)
  const again = await member(t, scene, { directory, joinConfig: { addresses: [scene.address], caFiles: [] } })
  await scene.clock.advance(1)
  await eventually(() => validityOf(again.membership.identity).validBeforeMs > scene.clock.nowMs())
  t.equal(again.membership.identity.nodeId, nodeId)
  t.equal(scene.members.list().value.length, 1)
})

void t.test('an agent whose node was removed joins again, if its token still counts', async t => {
  const scene = await joinScene(t)
  const { membership, connection } = await member(t, scene)
  const former = membership.identity
  const { revision } = await scene.store.txn({ ops: [{ op: 'delete', key: keys.member(former.nodeId) }] })
  await scene.tables.reached(revision)
  connection.renew()
  await eventually(async () => {
    await connection.call('/who', Buffer.alloc(0)).catch(() => undefined)
    return membership.identity !== former
  })
  t.equal(scene.members.get(membership.identity.nodeId)?.name, 'app-1')
  t.match(await scene.tokens.list(), [{ used: 2 }])
})

void t.test('an agent that is refused uses a new token at once, and its connection goes on with the new certificate', async t => {
  const scene = await joinScene(t)
  const directory = pathTo(temporaryDirectory('ca'), 'client')
  const { membership, connection } = await member(t, scene, { directory, joinConfig: await joinConfigOf(scene) })
  const { nodeId } = membership.identity
  membership.close()
  connection.close()
  const { revision } = await scene.store.txn({ ops: [{ op: 'delete', key: keys.member(nodeId) }] })
  await scene.tables.reached(revision)
  let certificates = 0
  const join = scene.admission.join.bind(scene.admission)
  scene.admission.join = async (...given) => {
    const reply = await join(...given)
    certificates += 1
    return reply
  }
  // No later renewal or retry helps.
  holdTimers(t, 5000)
  const again = await member(t, scene, { directory, joinConfig: await joinConfigOf(scene) })
  await eventually(async () => {
    const answer = await again.connection.call('/who', Buffer.alloc(0)).catch(() => undefined)
    return answer?.toString() === again.membership.identity.nodeId
  })
  t.equal(certificates, 1)
})

void t.test('the addresses of the configuration come first, then those of a new token, then those that the host remembers', async t => {
  const scene = await joinScene(t)
  const directory = pathTo(temporaryDirectory('ca'), 'client')
  await member(t, scene, { directory, joinConfig: await joinConfigOf(scene) })
  const { text } = await scene.tokens.create({})
  const token = encodeJoinToken({ ...decodeJoinToken(text), addresses: ['127.0.0.1:1'] })
  const { membership } = await member(t, scene, { directory, joinConfig: { addresses: [], caFiles: [], token } })
  const remembered = { ...scene.address, isFallback: true }
  t.strictSame(membership.addresses, [{ host: '127.0.0.1', port: 1 }, remembered])
  const given = { host: '127.0.0.1', port: 2 }
  membership.reload({ addresses: [given], caFiles: [], token })
  t.strictSame(membership.addresses, [given, { host: '127.0.0.1', port: 1, isFallback: true }, remembered])
})

void t.test('an agent that was removed and has no valid token joins with one that a reload brings', async t => {
  const scene = await joinScene(t)
  const used = await scene.tokens.create({})
  const joinConfig = { addresses: [scene.address], caFiles: [], token: used.text }
  const { membership, connection } = await member(t, scene, { joinConfig })
  const former = membership.identity
  const { revision } = await scene.store.txn({ ops: [{ op: 'delete', key: keys.member(former.nodeId) }] })
  await scene.tables.reached(revision)
  connection.renew()
  await eventually(async () => {
    const answer = await connection.call('/who', Buffer.alloc(0)).catch((error: unknown) => error)
    return answer instanceof MeshError && answer.code === 'unauthorized'
  })
  t.equal(membership.identity, former)
  const { text } = await scene.tokens.create({})
  await eventually(() => {
    membership.reload({ ...joinConfig, token: text })
    return membership.identity !== former
  })
  t.equal(scene.members.get(membership.identity.nodeId)?.name, 'app-1')
})

void t.test('an agent without an identity tries again until a server answers, but not after a refusal', async t => {
  const scene = await joinScene(t)
  const { clock, address, tokens } = scene
  let calls = 0
  const admit = scene.admission.join.bind(scene.admission)
  scene.admission.join = async (...given) => {
    calls += 1
    if (calls < 3) throw new MeshError('unavailable', 'busy')
    return admit(...given)
  }
  let failures = 0
  const opened = member(t, scene, { logger: createLogger({ level: 'warn', stream: { write: () => void (failures += 1) } }) })
  // The clock advances only between attempts, or it would end them before the server has answered.
  for (const count of [1, 2]) {
    await eventually(() => failures === count)
    await clock.advance(3000)
  }
  t.ok((await opened).membership.identity)
  t.equal(calls, 3, 'the third attempt has joined')
  const { text, token } = await tokens.create({})
  await tokens.revoke(token.id)
  await t.rejects(member(t, scene, { joinConfig: { addresses: [address], caFiles: [], token: text } }), {
    code: 'permission-denied',
    isFinal: true,
  })
  const busy = member(t, scene, {
    maxAttempts: 1,
    joinConfig: { addresses: [{ host: '127.0.0.1', port: 1 }], caFiles: [], trustsAnyone: true },
  })
  await t.rejects(busy, { isFinal: false, message: /127.0.0.1:1 .*ECONNREFUSED/ })
})

void t.test('a join token that cannot be read stops an agent only before it has joined', async t => {
  const scene = await joinScene(t)
  const directory = pathTo(temporaryDirectory('ca'), 'client')
  const joinConfig = { addresses: [scene.address], caFiles: [], token: '' }
  await t.rejects(member(t, scene, { directory, joinConfig }), { code: 'invalid', message: 'the join token cannot be used: it is empty' })
  const { membership } = await member(t, scene, { directory })
  t.equal((await member(t, scene, { directory, joinConfig })).membership.identity.nodeId, membership.identity.nodeId)
})

void t.test('a token of another cluster does not move a node', async t => {
  const directory = pathTo(temporaryDirectory('ca'), 'client')
  const { membership } = await member(t, await joinScene(t), { directory })
  t.ok(membership.identity)
  const other = await joinScene(t, { clusterId: '99999999-2222-3333-4444-555555555555' })
  await t.rejects(member(t, other, { directory }), { code: 'invalid', message: /to move it, let it leave, and remove .*identity.json/ })
})

void t.test('an agent that knows only servers which are gone finds the new ones at the address that it was given', async t => {
  const scene = await joinScene(t)
  const directory = pathTo(temporaryDirectory('ca'), 'client')
  const { membership, connection } = await member(t, scene, { directory })
  membership.greeted({ generation: 0, servers: ['127.0.0.1:1', '127.0.0.1:2'] }, scene.address)
  t.strictSame(membership.addresses, [
    { host: '127.0.0.1', port: 1, isOneOfMany: true },
    { host: '127.0.0.1', port: 2, isOneOfMany: true },
    scene.address,
  ])
  connection.renew()
  await eventually(() => !connection.isUp)
  await eventually(() => connection.isUp)
  t.match(connection.server, scene.address)
  membership.greeted({ generation: 0, servers: ['127.0.0.1:3'] }, scene.address)
  const again = await member(t, scene, { directory, joinConfig: { addresses: [{ host: '127.0.0.1', port: 4 }], caFiles: [] } })
  t.match(
    again.membership.addresses.map(({ port, isFallback = false }) => [port, isFallback]),
    [
      [4, false],
      [scene.address.port, true],
      [3, true],
    ],
    'what the operator writes anew comes first',
  )
})
