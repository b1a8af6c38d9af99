/** Agents of other hosts join a cluster by each of the proofs, over real connections. */
import { randomBytes, X509Certificate } from 'node:crypto'
import { readdirSync, readFileSync, statSync, writeFileSync } from 'node:fs'
import { connect as connectHttp2 } from 'node:http2'
import { createServer, type AddressInfo } from 'node:net'
import { join as pathTo } from 'node:path'
import t from 'tap'
import { answerOf, settled } from '../../../../src/agent/client/link/connection.ts'
import { dial, serversOf } from '../../../../src/agent/client/link/dial.ts'
import { IdentityFile } from '../../../../src/agent/client/link/identity.ts'
import { JoinError } from '../../../../src/agent/client/link/joining.ts'
import { admissionLimits } from '../../../../src/agent/mesh/members/admission.ts'
import { joinRequestOf } from '../../../../src/agent/mesh/members/call-body.ts'
import { Member, putMember } from '../../../../src/agent/mesh/members/members.ts'
import { createRegistry } from '../../../../src/lib/metrics.ts'
import { createCsr, createKey } from '../../../../src/lib/tls/signing-request.ts'
import { decodeJoinToken, encodeJoinToken } from '../../../../src/wire/cluster/join-token.ts'
import { JoinRequest, partitionLinkVersion } from '../../../../src/wire/cluster/node-link.ts'
import { Mint } from '../../../support/mint.ts'
import { eventually, within } from '../../../support/until.ts'
import { temporaryDirectory } from '../../../support/temporary-directory.ts'
import { clusterId, trustDomain } from '../../identity/ca/scene.ts'
import { joinScene, resolverOf } from './join-scene.ts'
import { holdTimers } from '../../../support/timers.ts'

const hourMs = 3_600_000
const refusal = (message: RegExp) => ({ name: 'MeshError', code: 'permission-denied', isFinal: true, message })

void t.test('a host joins with a token alone, and its certificate opens the connection', async t => {
  const { tokens, joins, connect, members } = await joinScene(t)
  const { text } = await tokens.create({})
  const dir = temporaryDirectory('ca')
  const file = new IdentityFile(pathTo(dir, 'client'))
  const identity = await joins('app-1', { addresses: [], token: text }, { file })
  t.match(new X509Certificate(identity.certPem).subjectAltName, `URI:spiffe://${trustDomain}/agent/client/dc/dc1/id/${identity.nodeId}`)
  t.match(members.get(identity.nodeId), { name: 'app-1', state: 'alive' })
  t.same(readdirSync(dir), ['client'])
  t.equal(statSync(file.path).mode & 0o777, 0o600)
  t.same(new IdentityFile(pathTo(dir, 'client')).read(), identity)
  const link = await connect(identity)
  t.equal((await link.call('/who', Buffer.alloc(0))).toString(), identity.nodeId)
})

void t.test('a frozen server does not keep a host from joining through the next', async t => {
  const { tokens, joins, members } = await joinScene(t)
  const frozen = createServer(socket => socket.on('error', () => {}).resume())
  await new Promise<void>(resolve => frozen.listen(0, '127.0.0.1', resolve))
  t.teardown(() => frozen.close())
  const addresses = [{ host: '127.0.0.1', port: (frozen.address() as AddressInfo).port }]
  // The handshake with the frozen one does not time out.
  holdTimers(t, 2000)
  const identity = await within('it joins', joins('app-1', { addresses, token: (await tokens.create({})).text }))
  t.match(members.get(identity.nodeId), { name: 'app-1', state: 'alive' })
})

void t.test('an agent that did not hear the answer asks again with its key, at no cost', async t => {
  const { tokens, joins, clock } = await joinScene(t)
  const { text, token } = await tokens.create({})
  const directory = pathTo(temporaryDirectory('ca'), 'client')
  const key = await new IdentityFile(directory).key()
  // The answer is lost: nothing but the key is stored.
  const lost = new IdentityFile(undefined)
  lost.key = async () => key
  const first = await joins('app-1', { token: text }, { file: lost })
  const again = await joins('app-1', { token: text }, { file: new IdentityFile(directory) })
  t.equal(again.nodeId, first.nodeId)
  t.match(await tokens.list(), [{ id: token.id, used: 1, uses: 1 }])
  await t.rejects(joins('app-2', { token: text }), refusal(/was used once, as often as it may be; .*isthmus join-token create/))
  clock.setWallClock(clock.nowMs() + hourMs)
  const late = new IdentityFile(undefined)
  late.key = async () => key
  await t.rejects(joins('app-1', { token: text }, { file: late }), refusal(/expired at .*; create another/))
})

void t.test('of several hosts at the same time, as many join as the token has uses', async t => {
  const { tokens, joins, members } = await joinScene(t)
  const { text } = await tokens.create({ uses: 2 })
  const results = await Promise.allSettled([1, 2, 3, 4].map(i => joins(`app-${i}`, { token: text })))
  t.equal(results.filter(({ status }) => status === 'fulfilled').length, 2)
  t.equal(members.list().value.length, 2)
})

void t.test('a hundred hosts that start at the same moment join with one token at their first attempt', async t => {
  const { tokens, admission, members, clock } = await joinScene(t)
  const { secret } = decodeJoinToken((await tokens.create({ uses: 100 })).text)
  const channel = { address: '127.0.0.1', exported: () => Buffer.alloc(32) }
  const request = async (node: string) =>
    JoinRequest.parse({
      linkVersion: 1,
      version: 'test',
      datacenter: 'dc1',
      node,
      csr: createCsr(await createKey(), 'urn:isthmus:node'),
      nowMs: clock.nowMs(),
      proof: { kind: 'token', secret },
    })
  const requests = await Promise.all(Array.from({ length: 100 }, (_, i) => request(`app-${i}`)))
  const replies = await Promise.all(requests.map(each => admission.join(each, channel)))
  t.equal(new Set(replies.map(each => each.nodeId)).size, 100)
  t.equal(members.list().value.length, 100)
  t.match(await tokens.list(), [{ used: 100 }])
})

void t.test('a newer agent learns that the servers have to be updated first', async t => {
  const body = { linkVersion: partitionLinkVersion + 1, proof: { kind: 'of tomorrow' } }
  t.throws(() => joinRequestOf(Buffer.from(JSON.stringify(body))), {
    code: 'unsupported',
    message: /speaks version 3 of the node protocol, and this server at most 2; update the servers before the agents/,
  })
  t.throws(() => joinRequestOf(Buffer.from('{}')), { code: 'bad-request', message: /cannot be read: linkVersion/ })
})

void t.test('a token that was revoked, changed or is for another node is refused', async t => {
  const { tokens, joins, members } = await joinScene(t)
  const revoked = await tokens.create({})
  await tokens.revoke(revoked.token.id)
  await t.rejects(joins('app-1', { token: revoked.text }), refusal(/is not known here: it was revoked/))
  const bound = await tokens.create({ node: 'db-1' })
  await t.rejects(joins('app-1', { token: bound.text }), refusal(/is for the node db-1, not for app-1/))
  const fields = decodeJoinToken(bound.text)
  const [id] = fields.secret.split('.')
  const guessed = encodeJoinToken({ ...fields, secret: `${id}.${randomBytes(24).toString('base64url')}` })
  await t.rejects(joins('db-1', { token: guessed }), refusal(/is not known here/))
  t.equal(members.get((await joins('DB-1', { token: bound.text })).nodeId)?.onlyName, 'db-1')
  await t.rejects(tokens.revoke(revoked.token.id), { code: 'not-found' })
})

void t.test('an agent shows its token only to a server of the cluster', async t => {
  const { tokens, joins, address } = await joinScene(t)
  const other = await joinScene(t)
  const mint = new Mint()
  const fields = decodeJoinToken((await tokens.create({})).text)
  const foreign = encodeJoinToken({ ...fields, roots: [(await mint.root(`${clusterId}.consul`)).certPem] })
  await t.rejects(joins('app-1', { token: foreign }), { code: 'unavailable', isFinal: false, message: /signed by another CA/ })
  const { text } = await other.tokens.create({})
  const elsewhere = encodeJoinToken({ ...decodeJoinToken(text), addresses: [`127.0.0.1:${address.port}`] })
  await t.rejects(joins('app-1', { token: elsewhere }), { message: /signed by another CA/ })
  t.equal((await other.tokens.list())[0]!.used, 0)
})

void t.test('a living node keeps its name, and that of a lost one is free', async t => {
  const { tokens, joins, members, store, tables } = await joinScene(t)
  const { text } = await tokens.create({ uses: 9 })
  const first = await joins('app-1', { token: text })
  await t.rejects(joins('APP-1', { token: text }), {
    code: 'unavailable',
    isFinal: false,
    message: /another node has just joined as APP-1; set another node_name/,
  })
  const member = members.get(first.nodeId)!
  const { revision } = await store.txn({ ops: putMember(Member.parse({ ...member, state: 'failed' }), member) })
  await tables.reached(revision)
  const second = await joins('app-1', { token: text }, { applicant: { nodeId: first.nodeId } })
  t.not(second.nodeId, first.nodeId, 'the id of the lost node stays with its key')
  t.equal((await tokens.list())[0]!.used, 2)
})

void t.test('an agent keeps an id of its own, if no other node has it', async t => {
  const { tokens, joins } = await joinScene(t)
  const { text } = await tokens.create({ uses: 9 })
  const nodeId = '0b5c3f6a-7c1e-4f4d-9b57-2f6a1f0f6d11'
  t.equal((await joins('app-1', { token: text }, { applicant: { nodeId } })).nodeId, nodeId)
  t.not((await joins('app-2', { token: text }, { applicant: { nodeId } })).nodeId, nodeId)
  t.match((await joins('app-3', { token: text }, { applicant: { nodeId: '../x' } })).nodeId, /^[0-9a-f-]{36}$/)
})

void t.test('the key of encrypt admits an agent once the server has proved it', async t => {
  const encryptKey = randomBytes(32)
  const { joins, connect } = await joinScene(t, { encryptKey: () => encryptKey })
  const identity = await joins('app-1', { encryptKey })
  t.equal((await (await connect(identity)).call('/who', Buffer.alloc(0))).toString(), identity.nodeId)
  await t.rejects(joins('app-2', { encryptKey: randomBytes(32) }), refusal(/the server has another key of "encrypt" than this agent/))
  const without = await joinScene(t)
  await t.rejects(without.joins('app-1', { encryptKey }), refusal(/"encrypt" is not set on this server/))
})

void t.test('an ACL token with node:write admits the agent of that node, if the server has a certificate of the operator', async t => {
  const mint = new Mint()
  const ca = await mint.root('operator')
  const server = await mint.leaf(ca, { san: 'DNS:server.dc1.consul' })
  const client = await mint.leaf(ca, { san: 'DNS:client.dc1.consul' })
  let own = server
  const anyNode = 'node_prefix "" { policy = "write" }'
  const resolver = resolverOf({ good: 'node "app-1" { policy = "write" }', any: anyNode, '': anyNode })
  const { joins, members } = await joinScene(t, { resolver, port: { ownCertificate: () => ({ cert: own.certPem, key: own.keyPem }) } })
  const joinConfig = { caFiles: [ca.certPath], aclToken: 'good' }
  const onlyNames = [await joins('app-1', joinConfig), await joins('app-3', { ...joinConfig, aclToken: 'any' })].map(
    each => members.get(each.nodeId)?.onlyName,
  )
  t.strictSame(onlyNames, ['app-1', ''], 'the name that the node has to keep')
  await t.rejects(joins('app-2', joinConfig), refusal(/Permission denied: .*node:write.*app-2/))
  await t.rejects(joins('app-2', { ...joinConfig, aclToken: 'bad' }), refusal(/ACL not found/))
  own = client
  await t.rejects(joins('app-1', joinConfig), { message: /its certificate is neither for server.dc1.consul nor for 127.0.0.1/ })
  const without = await joinScene(t, { resolver })
  await t.rejects(without.joins('app-1', joinConfig), {
    message: /signed by no CA in ca_file; set cert_file and key_file in tls.internal_rpc of the servers/,
  })
  const off = await joinScene(t, { port: { ownCertificate: () => ({ cert: server.certPem, key: server.keyPem }) } })
  await t.rejects(off.joins('app-1', joinConfig), refusal(/ACLs are off in this cluster/))
})

void t.test('a copied data directory is noticed while both agents run, and not after a restart', async t => {
  const { tokens, joins, address, connect } = await joinScene(t)
  const identity = await joins('app-1', { token: (await tokens.create({})).text })
  const copy = async (process: string) => {
    const socket = await dial(address, serversOf(identity), { cert: identity.certPem, key: identity.privateKeyPem })
    const session = connectHttp2('https://server', { createConnection: () => socket })
    t.teardown(() => session.destroy())
    await settled(session)
    const headers = { ':method': 'POST', ':path': '/who', 'agent-process': process }
    return { session, ask: async () => (await answerOf(session.request(headers), Buffer.alloc(0))).toString() }
  }
  const first = await connect(identity)
  const who = async () => (await first.call('/who', Buffer.alloc(0))).toString()
  t.equal(await who(), identity.nodeId)
  const second = await copy('2')
  await t.rejects(second.ask(), {
    code: 'conflict',
    message: /another agent at 127.0.0.1 uses the certificate of this node: the data_dir of one is a copy/,
  })
  t.equal(await who(), identity.nodeId)
  first.close()
  await eventually(async () => (await second.ask().catch(() => '')) === identity.nodeId)
  second.session.destroy()
  t.equal(await (await copy('3')).ask(), identity.nodeId)
})

void t.test('without a proof no agent is admitted, unless the operator allows it', async t => {
  const { joins } = await joinScene(t)
  await t.rejects(joins('app-1'), { code: 'invalid', message: /this agent has no credentials for joining; .*--join @FILE/ })
  await t.rejects(joins('app-1', { trustsAnyone: true }), refusal(/this cluster admits no agent without a proof/))
  const open = await joinScene(t, { allowsAnyone: () => true })
  t.ok(await open.joins('app-1', { trustsAnyone: true }))
})

void t.test('an agent of another datacenter, and one whose clock is off, learn what to do', async t => {
  const { tokens, joins, clock } = await joinScene(t)
  const { text } = await tokens.create({})
  await t.rejects(joins('app-1', { token: text }, { applicant: { datacenter: 'east' } }), refusal(/set datacenter = "dc1" there/))
  const clockOff = async (ms: number, message: RegExp) => {
    const nowMs = clock.nowMs.bind(clock)
    const file = new IdentityFile(undefined)
    const key = await file.key()
    // The next question for the time is that of the agent.
    file.key = async () => {
      clock.nowMs = () => {
        clock.nowMs = nowMs
        return nowMs.call(clock) + ms
      }
      return key
    }
    await t.rejects(joins('app-1', { token: text }, { file }), { code: 'unavailable', isFinal: false, message })
  }
  await clockOff(-2 * hourMs, /the clock of app-1 is 2h0m0s behind that of the server, .* NTP/)
  await clockOff(80 * hourMs, /the clock of app-1 is 80h0m0s ahead of that of the server/)
  t.equal((await tokens.list())[0]!.used, 0)
})

void t.test('an address with many failed attempts has to wait', async t => {
  const metrics = createRegistry('agent')
  const { joins, clock, tokens } = await joinScene(t, { metrics })
  const { text } = await tokens.create({})
  const { burst, everyMs } = admissionLimits.failures
  for (let i = 0; i < burst; i += 1) await t.rejects(joins('app-1', { trustsAnyone: true }), refusal(/without a proof/))
  await t.rejects(joins('app-1', { token: text }), {
    isFinal: false,
    message: /too many attempts to join from 127.0.0.1 have failed; try again in 6 s/,
  })
  await clock.advance(everyMs)
  t.ok(await joins('app-1', { token: text }))
  const counted = (await metrics.getSingleMetric('isthmus_agent_join_attempts_total')!.get()).values
  t.same(
    counted.map(({ labels, value }) => [labels['proof'], labels['result'], value]),
    [
      ['none', 'refused', burst],
      ['token', 'refused', 1],
      ['token', 'joined', 1],
    ],
  )
})

void t.test('what went wrong is said once for each server and way', async t => {
  const problem = { what: 'a:1 by its key', error: new Error('x') }
  t.match(new JoinError([problem, problem]), { isFinal: false, message: 'this agent could not join a cluster: a:1 by its key: x' })
})

void t.test('a damaged identity is named, and its key stays out of the message', async t => {
  const { tokens, joins } = await joinScene(t)
  const file = new IdentityFile(pathTo(temporaryDirectory('ca'), 'client'))
  const identity = await joins('app-1', { token: (await tokens.create({})).text }, { file })
  const whole = readFileSync(file.path, 'utf8')
  const other = await new IdentityFile(undefined).key()
  for (const text of [
    '',
    whole.slice(0, 300),
    JSON.stringify({ ...identity, privateKeyPem: other.export({ type: 'pkcs8', format: 'pem' }) }),
  ]) {
    writeFileSync(file.path, text)
    t.throws(() => file.read(), {
      code: 'invalid',
      message: `${file.path} is damaged; remove it, and let this agent join again with a join token`,
    })
  }
})
