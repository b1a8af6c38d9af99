/** A server's node port that admits agents, and agents that join through it, over real TLS connections on loopback. */
import type { Test } from 'tap'
import { Connection } from '../../../../src/agent/client/link/connection.ts'
import { IdentityFile, type Identity } from '../../../../src/agent/client/link/identity.ts'
import { join, type Applicant, type JoinConfig } from '../../../../src/agent/client/link/joining.ts'
import { openResolver, type Resolver } from '../../../../src/agent/identity/acl/resolver.ts'
import { Admission, type AdmissionOptions } from '../../../../src/agent/mesh/members/admission.ts'
import { JoinTokens } from '../../../../src/agent/mesh/members/join-tokens.ts'
import { MemberTable } from '../../../../src/agent/mesh/members/members.ts'
import { startNodePort, type NodePort, type NodePortOptions } from '../../../../src/agent/mesh/members/node-port.ts'
import { systemClock } from '../../../../src/lib/clock.ts'
import { silentLogger } from '../../../../src/lib/log.ts'
import { createRegistry } from '../../../../src/lib/metrics.ts'
import type { Topics } from '../../../../src/agent/state/catalog/tables/topics.ts'
import { authorizerOf } from '../../../support/test-tokens.ts'
import { MeshError } from '../../../../src/lib/errors.ts'
import { openCa, type Scene } from '../../identity/ca/scene.ts'

export interface JoinScene extends Scene {
  members: MemberTable
  tokens: JoinTokens
  admission: Admission
  port: NodePort
  address: { host: string; port: number }
  /** Joins from a host with this data directory; undefined for one of its own. */
  joins: (
    node: string,
    joinConfig?: Partial<JoinConfig>,
    options?: { file?: IdentityFile; applicant?: Partial<Applicant> },
  ) => Promise<Identity>
  connect: (identity: Identity) => Promise<Connection>
}

export async function joinScene(
  t: Test,
  options: Partial<AdmissionOptions> & { port?: Partial<NodePortOptions>; clusterId?: string } = {},
): Promise<JoinScene> {
  let members!: MemberTable
  const scene = await openCa(t, { clusterId: options.clusterId, ownTables: (topics: Topics) => [(members = new MemberTable(topics))] })
  const { ca, store, tables, clock } = scene
  const logger = silentLogger()
  const datacenter = 'dc1'
  let portNumber = 0
  const tokens = new JoinTokens({
    store,
    clock,
    cluster: () => {
      const { roots, trustDomain } = ca.roots().value
      return { addresses: [`127.0.0.1:${portNumber}`], datacenter, trustDomain, roots: roots.map(root => root.rootCert) }
    },
  })
  const admission = new Admission({
    store,
    tables,
    members,
    tokens,
    ca,
    resolver: openResolver,
    datacenter,
    encryptKey: () => undefined,
    allowsAnyone: () => false,
    metrics: createRegistry('agent'),
    clock,
    logger,
    ...options,
  })
  const port = await startNodePort({
    host: '127.0.0.1',
    port: 0,
    datacenter,
    ca,
    join: (request, channel) => admission.join(request, channel),
    renew: (request, from) => admission.renew(request, from),
    prove: channel => admission.prove(channel),
    calls: { '/who': async (_body, from) => Buffer.from(from.id) },
    problemOf: id => (members.get(id) ? undefined : 'the node was removed'),
    nameOf: id => members.get(id)?.name ?? '',
    connected: () => ({ close() {} }),
    serve: tunnel => tunnel.destroy(),
    clock: systemClock,
    logger,
    ...options.port,
  })
  t.teardown(() => port.close())
  portNumber = port.port
  const address = { host: '127.0.0.1', port: port.port }
  const joins: JoinScene['joins'] = async (node, joinConfig = {}, { file = new IdentityFile(undefined), applicant = {} } = {}) => {
    const identity = await join(
      { node, datacenter: undefined, nodeId: '', domain: 'consul', ...applicant },
      { joinConfig: { addresses: [address], caFiles: [], ...joinConfig }, former: file.read(), key: await file.key(), clock },
    )
    file.write(identity)
    return identity
  }
  const connect = async (identity: Identity) => {
    const connection = new Connection({ addresses: () => [address], identity: () => identity, clock: systemClock, logger })
    t.teardown(() => connection.close())
    await connection.open()
    return connection
  }
  return { ...scene, members, tokens, admission, port, address, joins, connect }
}

/** ACLs with these tokens, by their secrets. */
export function resolverOf(rules: Record<string, string>, mode: Resolver['mode'] = 'enforce'): Resolver {
  return {
    mode,
    deniesByDefault: mode === 'enforce',
    noteDenied() {},
    resolve: secret => {
      const found = rules[secret]
      if (found === undefined) return new MeshError('permission-denied', 'ACL not found')
      return { authorizer: authorizerOf(found), accessorId: `accessor-of-${secret}`, topics: [] }
    },
  }
}
