/**
 * What a stolen join token, the stolen certificate of a node and a stolen key of `encrypt` open, and what they do not: the records of other
 * nodes, certificates of services whose token is not there, backups, the CA, and more join tokens.
 */
import { randomBytes } from 'node:crypto'
import { request } from 'node:http'
import t, { type Test } from 'tap'
import { startAgent } from '../../../src/agent/agent.ts'
import { Connection } from '../../../src/agent/client/link/connection.ts'
import { IdentityFile, type Identity } from '../../../src/agent/client/link/identity.ts'
import { join, type JoinConfig } from '../../../src/agent/client/link/joining.ts'
import { systemClock } from '../../../src/lib/clock.ts'
import { silentLogger } from '../../../src/lib/log.ts'
import { decodeJoinToken } from '../../../src/wire/cluster/join-token.ts'
import { nodeApi, type NodeSetReply } from '../../../src/wire/cluster/node-link.ts'
import { nodeSet, type Runs } from '../../support/scenes/member-scene.ts'

const root = '2b778dd9-f5f1-6f29-b4b4-9a5fa948757a'
const encrypt = randomBytes(32)
const acl = { enabled: true, default_policy: 'deny', tokens: { initial_management: root } }

/** A cluster with the node db-1, which runs `db`. */
async function cluster(t: Test, settings: Record<string, unknown>) {
  const flags = {
    bind_addr: '127.0.0.1',
    encrypt: encrypt.toString('base64'),
    ports: { http: 0, dns: -1, grpc: -1, grpc_tls: -1, server: 0 },
  }
  const agent = await startAgent({ dev: true, env: {}, flags: { ...flags, ...settings } }, { logger: silentLogger() })
  t.teardown(() => agent.close())
  const ask = async (method: string, path: string, body?: unknown) => {
    const answer = await fetch(agent.httpUrl + path, {
      method,
      headers: { 'X-Consul-Token': root },
      ...(body !== undefined && { body: JSON.stringify(body) }),
    })
    return (await answer.json()) as Record<string, string>
  }
  const token = async (uses: number) => (await ask('POST', '/v1/operator/join-token', { Uses: uses }))['JoinToken']!
  const made = acl === settings['acl'] ? await ask('PUT', '/v1/acl/token', { ServiceIdentities: [{ ServiceName: 'db' }] }) : {}
  const ofDb = made['SecretID'] ?? ''
  const first = await token(1)
  const [host = '', port] = decodeJoinToken(first).addresses[0]!.split(':')
  const admit = async (node: string, joinConfig: Partial<JoinConfig>, nodeId = '') => {
    const applicant = { node, datacenter: undefined, nodeId, domain: 'consul' }
    const options = {
      joinConfig: { addresses: [{ host, port: Number(port) }], caFiles: [], ...joinConfig },
      former: undefined,
      clock: systemClock,
    }
    return join(applicant, { ...options, key: await new IdentityFile(undefined).key() })
  }
  const victim = await admit('db-1', { token: first })
  const connection = await connect(t, victim)
  t.same(await report(connection, 'db-1', 1, { services: [{ service: 'db', port: 5432, token: ofDb }] }), {})
  const instances = () =>
    ask('GET', '/v1/health/service/db').then(all =>
      (all as unknown as { Node: { Node: string }; Service: { Port: number } }[]).map(each => `${each.Node.Node}:${each.Service.Port}`),
    )
  return { ask, token, admit, victim, instances }
}

async function connect(t: Test, identity: Identity): Promise<Connection> {
  const addresses = identity.servers.map(each => each.split(':')).map(([host = '', port]) => ({ host, port: Number(port) }))
  const connection = new Connection({ addresses: () => addresses, identity: () => identity, clock: systemClock, logger: silentLogger() })
  t.teardown(() => connection.close())
  await connection.open()
  return connection
}

/** What was refused of a set; the reason if all of it was. */
async function report(connection: Connection, node: string, sequence: number, runs: Runs): Promise<unknown> {
  try {
    const reply = await connection.call(nodeApi.records, Buffer.from(JSON.stringify(nodeSet(node, [9, sequence], runs))))
    return (JSON.parse(reply.toString()) as NodeSetReply).refused
  } catch (error) {
    return (error as Error).message
  }
}

/** The status of a request to the API of the server, over the connection of a node. */
function relayed(connection: Connection, method: string, path: string, body = ''): Promise<number> {
  return new Promise((resolve, reject) => {
    const asked = request({ createConnection: () => connection.tunnel(), method, path, headers: { Host: 'localhost' } }, answer => {
      answer.resume()
      resolve(answer.statusCode!)
    })
    asked.on('error', reject)
    asked.end(body)
  })
}

/** What would give the holder of one node the whole cluster. */
const hold: readonly [method: string, path: string, body?: string][] = [
  ['PUT', '/v1/snapshot', 'x'],
  ['GET', '/v1/snapshot'],
  ['PUT', '/v1/connect/ca/configuration', '{"Provider":"consul","Config":{}}'],
  ['POST', '/v1/operator/join-token', '{}'],
  ['PUT', '/v1/acl/bootstrap'],
  ['PUT', '/v1/acl/mode', '{"Mode":"off"}'],
]
const refusals = async (connection: Connection, requests = hold) => {
  const taken: string[] = []
  if ((await relayed(connection, 'GET', '/v1/status/leader')) !== 200) taken.push('the API does not answer')
  for (const [method, path, body] of requests) {
    const status = await relayed(connection, method, path, body)
    if (status !== 403 && status !== 401) taken.push(`${method} ${path} ${status}`)
  }
  return taken
}
const secrets: typeof hold = [
  ['GET', '/v1/agent/connect/ca/leaf/db'],
  ['GET', '/v1/kv/a'],
  ['PUT', '/v1/catalog/deregister', '{"Node":"db-1"}'],
  ['PUT', '/v1/catalog/register', '{"Node":"db-1","Address":"10.9.9.9"}'],
]

t.test('a stolen join token admits as many new nodes as it has uses, and takes nothing from others', async t => {
  const { token, admit, victim, instances, ask } = await cluster(t, { acl })
  const stolen = await token(2)
  await t.rejects(admit('db-1', { token: stolen }), { message: /Node name db-1 is reserved by node/ })
  const identity = await admit('new', { token: stolen }, victim.nodeId)
  t.not(identity.nodeId, victim.nodeId)
  const connection = await connect(t, identity)
  t.match(await report(connection, 'db-1', 1, {}), /Node name db-1 is reserved/)
  t.match(await report(connection, 'new', 2, { services: [{ service: 'db', port: 1 }] }), {
    db: /lacks permission 'service:write' on "db"/,
  })
  t.same(await refusals(connection, [...hold, ...secrets]), [])
  t.same(await instances(), ['db-1:5432'])
  const [id] = decodeJoinToken(stolen).secret.split('.')
  const [listed] = (await ask('GET', '/v1/operator/join-tokens')) as unknown as { ID: string; Used: number }[]
  t.match(listed, { ID: id, Used: 1 })
})

t.test('the stolen certificate of a node gives its own records, and its services only with their tokens', async t => {
  const { victim, instances, token, admit, ask } = await cluster(t, { acl })
  const other = await connect(t, await admit('web-1', { token: await token(1) }))
  t.same(await report(other, 'web-1', 1, {}), {})
  const connection = await connect(t, victim)
  t.match(await report(connection, 'web-1', 2, {}), /Node name web-1 is reserved/)
  await ask('PUT', '/v1/catalog/register', { Node: 'printer', Address: '10.0.0.9' })
  t.match(await report(connection, 'printer', 2, {}), /a node printer \(10.0.0.9\) that was registered over the API/)
  t.match(await report(connection, 'db-1', 3, { services: [{ service: 'db', port: 666 }] }), {
    db: /lacks permission 'service:write' on "db"/,
  })
  t.same(await instances(), ['db-1:5432'])
  t.same(await refusals(connection, [...hold, ...secrets]), [])
})

t.test('a stolen key of encrypt admits new nodes, and takes nothing from others', async t => {
  const { victim, admit, instances } = await cluster(t, { acl })
  await t.rejects(admit('db-1', { encryptKey: encrypt }), { message: /Node name db-1 is reserved by node/ })
  const identity = await admit('new', { encryptKey: encrypt }, victim.nodeId)
  t.not(identity.nodeId, victim.nodeId)
  t.same(await refusals(await connect(t, identity), [...hold, ...secrets]), [])
  t.same(await instances(), ['db-1:5432'])
})

t.test('while ACLs are off, the certificate of a node does not give the cluster either', async t => {
  const { victim } = await cluster(t, {})
  t.same(await refusals(await connect(t, victim)), [])
})
