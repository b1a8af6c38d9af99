/**
 * What agents of each version say when they join, as recorded in `test/golden/node-link`: every server has to go on serving it. If the present
 * agent says something else on purpose, add a recording with `ISTHMUS_RECORD=NAME` and leave the former ones as they are.
 */
import { createHmac, createPrivateKey, createPublicKey, randomBytes, sign } from 'node:crypto'
import { readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { connect as connectHttp2, createServer as createHttp2Server, type ServerHttp2Stream } from 'node:http2'
import { connect as connectTls, createServer as createTlsServer, type TLSSocket } from 'node:tls'
import t, { type Test } from 'tap'
import { identityOf, type Identity } from '../../../../src/agent/client/link/identity.ts'
import { join, type JoinConfig } from '../../../../src/agent/client/link/joining.ts'
import { readLimited } from '../../../../src/lib/net/read-limited.ts'
import { createCsr, createKey } from '../../../../src/lib/tls/signing-request.ts'
import { exportedBytes, proofLabels } from '../../../../src/wire/cluster/join-proofs.ts'
import { decodeJoinToken } from '../../../../src/wire/cluster/join-token.ts'
import { openCa, trustDomain } from '../../identity/ca/scene.ts'
import { joinScene, resolverOf } from './join-scene.ts'

interface Message {
  path: string
  /** Values in braces differ each time. */
  body: Record<string, unknown>
  /** The members of the answer that the agent reads. */
  reads: string[]
}

interface Recording {
  alpn: string
  /** Bytes exported from the TLS connection, by what they prove. */
  labels: Record<'serverEncrypt' | 'agentEncrypt' | 'agentKey', string>
  exportedBytes: number
  /** Made for this recording. */
  privateKeyPem: string
  csr: string
  /** What a join token says. */
  token: Record<string, unknown>
  messages: Record<'token' | 'encrypt' | 'acl' | 'key' | 'none' | 'renew', Message[]>
}

const folder = 'test/golden/node-link'
const joinReply = ['linkVersion', 'nodeId', 'certPem', 'roots', 'trustDomain', 'datacenter', 'validBeforeMs']
const secret = `0123456789ab.${'s'.repeat(32)}`
const encryptKey = Buffer.alloc(32, 7)

const recordings = () =>
  readdirSync(folder)
    .filter(name => name.endsWith('.json'))
    .sort()
    .map(name => ({ name, recording: JSON.parse(readFileSync(`${folder}/${name}`, 'utf8')) as Recording }))

/** What the agent of this build says to a server that refuses everything but the proof of `encrypt`. */
async function presentMessages(t: Test): Promise<Pick<Recording, 'token' | 'messages'> & { alpn: string }> {
  const { ca, clock } = await openCa(t)
  const { certPem: cert, privateKeyPem: key } = await ca.issueServerCertificate()
  const heard: Message[] = []
  let alpn = ''
  const http2 = createHttp2Server()
  const tls = createTlsServer({ cert, key, ALPNCallback: ({ protocols }) => (alpn = protocols.join(' ')) }, socket =>
    http2.emit('connection', socket),
  )
  http2.on('stream', async (stream: ServerHttp2Stream, headers) => {
    const path = String(headers[':path'])
    const body = JSON.parse((await readLimited(stream, 1e6)).toString()) as Record<string, unknown>
    heard.push({ path, body: masked(body), reads: path === '/proof' ? ['mac'] : joinReply })
    const socket = stream.session!.socket as TLSSocket
    const exported = () => socket.exportKeyingMaterial(32, 'EXPORTER-isthmus-node-server-encrypt', Buffer.alloc(0))
    const mac = path === '/proof' ? createHmac('sha256', encryptKey).update(exported()).digest('base64') : ''
    stream.respond(path === '/proof' ? { ':status': 200 } : { ':status': 400, 'error-code': 'permission-denied' })
    stream.end(path === '/proof' ? JSON.stringify({ linkVersion: 1, datacenter: 'dc1', mac }) : 'no')
  })
  await new Promise<void>(resolve => tls.listen(0, '127.0.0.1', resolve))
  t.teardown(() => tls.close())
  const { port } = tls.address() as { port: number }
  const roots = ca.roots().value.roots.map(root => root.rootCert)
  const fields = { JoinSecret: secret, ServerAddresses: [`127.0.0.1:${port}`], Datacenter: 'dc1', TrustDomain: trustDomain, CA: roots }
  const own = await createKey()
  const { certPem } = await ca.signNode('0b5c3f6a-7c1e-4f4d-9b57-2f6a1f0f6d11', createPublicKey(own))
  const former = identityOf(
    { linkVersion: 1, nodeId: '0b5c3f6a-7c1e-4f4d-9b57-2f6a1f0f6d11', certPem, roots, trustDomain, datacenter: 'dc1', validBeforeMs: 0 },
    own,
    [],
  )
  const says = async (joinConfig: Partial<JoinConfig>, identity?: Identity) => {
    heard.length = 0
    const applicant = { node: 'app-1', datacenter: 'dc1', nodeId: '', domain: 'consul' }
    const options = {
      joinConfig: { addresses: [{ host: '127.0.0.1', port }], caFiles: [], ...joinConfig },
      former: identity,
      key: own,
      clock,
    }
    await t.rejects(join(applicant, options), /no/)
    return [...heard]
  }
  const token = Buffer.from(JSON.stringify(fields)).toString('base64')
  const messages = {
    token: await says({ token }),
    encrypt: await says({ encryptKey }),
    none: await says({ trustsAnyone: true }),
    key: await says({}, former),
  }
  // These two differ from the others by their proof alone, and by their connection.
  const [asked] = messages.token
  const acl = [{ ...asked!, body: { ...asked!.body, proof: { kind: 'acl', secret: '{secret}' } } }]
  const renew = [{ path: '/renew', body: { csr: '{csr}', node: 'app-1' }, reads: joinReply }]
  return { alpn, token: { ...fields, ServerAddresses: ['{address}'], CA: ['{root}'] }, messages: { ...messages, acl, renew } }
}

function masked(body: Record<string, unknown>): Record<string, unknown> {
  const proof = body['proof'] as Record<string, string> | undefined
  const [kind, value] = Object.keys(proof ?? {})
  return {
    ...body,
    ...('version' in body && { version: '{version}', csr: '{csr}', nowMs: '{nowMs}' }),
    ...(proof && { proof: { [kind!]: proof[kind!], ...(value === undefined ? {} : { [value]: `{${value}}` }) } }),
    ...(body['nodeId'] ? { nodeId: '{nodeId}' } : {}),
  }
}

if (process.env['ISTHMUS_RECORD']) {
  t.test('records what the present agent says', async t => {
    const key = await createKey()
    const { alpn, token, messages } = await presentMessages(t)
    const privateKeyPem = key.export({ type: 'pkcs8', format: 'pem' })
    const recording: Recording = {
      alpn,
      labels: proofLabels,
      exportedBytes,
      privateKeyPem,
      csr: createCsr(key, 'urn:isthmus:node'),
      token,
      messages,
    }
    writeFileSync(`${folder}/${process.env['ISTHMUS_RECORD']}.json`, `${JSON.stringify(recording, null, 2)}\n`)
  })
}

t.test('the present agent says what was recorded last', async t => {
  const { alpn, token, messages } = recordings().at(-1)!.recording
  t.same(await presentMessages(t), { alpn, token, messages })
})

for (const { name, recording } of recordings()) {
  t.test(`a server serves the agent of ${name}`, async t => {
    const { alpn, labels, exportedBytes, privateKeyPem, csr, token, messages } = recording
    const gossip = randomBytes(32)
    const open = async () =>
      joinScene(t, {
        encryptKey: () => gossip,
        allowsAnyone: () => true,
        resolver: resolverOf({ good: 'node_prefix "" { policy = "write" }' }),
      })
    const key = createPrivateKey(privateKeyPem)
    const ask = async (
      scene: Awaited<ReturnType<typeof open>>,
      kind: keyof Recording['messages'],
      values: Record<string, unknown>,
      cert?: string,
    ) => {
      const socket = connectTls({
        ...scene.address,
        ALPNProtocols: [alpn],
        minVersion: 'TLSv1.3',
        rejectUnauthorized: false,
        ...(cert && { cert, key: privateKeyPem }),
      })
      await new Promise((resolve, reject) => socket.once('secureConnect', resolve).once('error', reject))
      const exported = (label: string) => socket.exportKeyingMaterial(exportedBytes, label, Buffer.alloc(0))
      const mac = (label: string) => createHmac('sha256', gossip).update(exported(label)).digest('base64')
      const session = connectHttp2('https://server', { createConnection: () => socket })
      const all: Record<string, unknown> = {
        version: '0.1.0',
        csr,
        nowMs: scene.clock.nowMs(),
        mac: mac(labels.agentEncrypt),
        signature: sign('sha256', exported(labels.agentKey), key).toString('base64'),
        ...values,
      }
      let answer: Record<string, unknown> = {}
      for (const { path, body, reads } of messages[kind]) {
        const text = JSON.stringify(body).replace(/"\{(\w+)\}"/g, (_, each: string) => JSON.stringify(all[each]))
        const stream = session.request({ ':method': 'POST', ':path': path })
        const status = new Promise(resolve => stream.once('response', headers => resolve(headers[':status'])))
        stream.end(text)
        const reply = (await readLimited(stream, 1e6)).toString()
        t.equal(await status, 200, `${kind}: ${path} ${reply.slice(0, 200)}`)
        answer = JSON.parse(reply) as Record<string, unknown>
        t.same(
          reads.filter(each => answer[each] === undefined),
          [],
          `${kind}: the answer has all that is read`,
        )
        if (path === '/proof') t.equal(answer['mac'], mac(labels.serverEncrypt))
      }
      session.destroy()
      return answer
    }
    for (const kind of ['encrypt', 'acl', 'none'] as const) await ask(await open(), kind, { secret: 'good' })
    const scene = await open()
    const made = decodeJoinToken((await scene.tokens.create({})).text)
    const { nodeId, certPem } = await ask(scene, 'token', { secret: made.secret })
    t.equal((await ask(scene, 'key', { nodeId }))['nodeId'], nodeId)
    t.equal((await ask(scene, 'renew', {}, certPem as string))['nodeId'], nodeId)
    const address = made.addresses[0]!
    const written = JSON.stringify(token).replace('{address}', address).replace('"{root}"', JSON.stringify(made.roots[0]))
    t.same(decodeJoinToken(Buffer.from(written).toString('base64')), { ...made, secret }, 'an agent reads its tokens')
  })
}
