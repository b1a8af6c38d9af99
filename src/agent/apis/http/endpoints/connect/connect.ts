/** /v1/connect/ca and /v1/agent/connect/ca: CA roots, CA configuration, and leaf certificates for applications. */
import { whileAllowed } from '../../while-allowed.ts'
import { MeshError } from '../../../../../lib/errors.ts'
import { encode } from '../../../../../lib/shape.ts'
import { CaConfiguration } from '../../../../identity/ca/configuration.ts'
import type { CaRoot } from '../../../../state/catalog/tables/tables.ts'
import { cutOffMs } from '../../../../state/catalog/tables/table-feed.ts'
import { blockingRead, waitParams } from '../../blocking.ts'
import { badRequest } from '../../errors.ts'
import { noLeader } from '../../other-servers.ts'
import { parseJson } from '../../json.ts'
import { bytes, empty, json, metaHeaders } from '../../reply.ts'
import { parseBool } from '../../request.ts'
import { type Call, type Route, route, type ServerCall } from '../../route.ts'
import { accessHeaders } from '../../../../../wire/sharing/access-report.ts'
import type { RootJson } from '../../../../../wire/api/connect.ts'
import { caNotRelayed, caRootRoutes, withRootReport } from './ca-roots.ts'
import { named, needsNothing, permission } from '../../needs.ts'
import { marksOf } from '../proxies/record-holder.ts'

export function requireConnect(call: Call): void {
  if (!call.agent.config.connectEnabled) throw new MeshError('invalid', 'Connect must be enabled in order to use this endpoint')
}

function encodeRoot(root: CaRoot): RootJson {
  return {
    ID: root.id,
    Name: root.name,
    SerialNumber: root.serialNumber,
    SigningKeyID: root.signingKeyId,
    ExternalTrustDomain: root.externalTrustDomain,
    NotBefore: root.notBefore,
    NotAfter: root.notAfter,
    RootCert: root.rootCert,
    IntermediateCerts: root.issuerChain ? [...root.issuerChain, ...(root.intermediateCerts ?? [])] : root.intermediateCerts,
    Active: root.active,
    PrivateKeyType: root.privateKeyType,
    PrivateKeyBits: root.privateKeyBits,
    CreateIndex: root.createIndex,
    ModifyIndex: root.modifyIndex,
  }
}

async function roots(call: Call) {
  requireConnect(call)
  const pem = call.query.has('pem') ? parseBool(call.query.get('pem')) : false
  if (pem === undefined) throw badRequest("The 'pem' query parameter must be a boolean value")
  const reading = await blockingRead(call, () => call.agent.ca.roots())
  const { activeRootId, trustDomain, roots: all } = reading.value
  if (pem) return bytes(all.map(root => root.rootCert).join(''), 'application/pem-certificate-chain')
  // Consul serves the /v1/agent/ form of this endpoint from its agent cache, so the response has the headers of a cache hit.
  const cached = call.path.startsWith('/v1/agent/')
  return json({ ActiveRootID: activeRootId, TrustDomain: trustDomain, Roots: all.map(encodeRoot) }, metaHeaders(reading, { cached }))
}

/** Returns the same certificate until it is due for renewal or the active root changes. Either event increases the certificate's index. */
async function leaf(call: Call) {
  requireConnect(call)
  if (call.rest === '') throw badRequest('Missing service name')
  const { ca } = call.agent
  const { index, waitMs } = waitParams(call)
  const marks = marksOf(call)
  const issued =
    index > 0
      ? await whileAllowed(call, signal =>
          ca.waitForLeaf(call.rest, index, waitMs * (1 + Math.random() / 16), signal, call.partition, marks),
        )
      : await ca.issueLeaf(call.rest, call.partition, marks)
  if (call.agent.servers.lagMs >= cutOffMs)
    throw noLeader('a server that is cut off from the store returns no private key: the token may be deleted')
  const wire = {
    SerialNumber: issued.serialNumber,
    CertPEM: issued.certPem,
    PrivateKeyPEM: issued.privateKeyPem,
    Service: call.rest,
    ServiceURI: issued.uri,
    ValidAfter: goTime(issued.validAfterMs),
    ValidBefore: goTime(issued.validBeforeMs),
    CreateIndex: issued.index,
    ModifyIndex: issued.index,
  }
  return json(wire, { 'X-Consul-Index': String(issued.index), 'X-Cache': 'MISS', 'Cache-Control': 'no-store' })
}

/** RFC 3339 without fractions of a second, like the times in certificates. */
function goTime(ms: number): string {
  return `${new Date(ms).toISOString().slice(0, 19)}Z`
}

function configuration(call: Call) {
  requireConnect(call)
  return json(encode(CaConfiguration, call.agent.ca.configuration()))
}

async function configure(call: ServerCall) {
  requireConnect(call)
  const parsed = parseJson(call.body)
  if (!parsed.ok) throw badRequest(`Request decode failed: ${parsed.error}`)
  const report = await withRootReport(call, () => call.agent.ca.setConfiguration(parsed.value))
  return empty(report && accessHeaders(report))
}

export const connectRoutes: Route[] = [
  route('GET', '/v1/connect/ca/roots', {
    needs: needsNothing('root certificates are public'),
    takes: ['index', 'wait', 'pem'],
    what: 'returns the CA roots of this cluster; ?pem=true for only the certificates',
    handler: roots,
  }),
  route('GET', '/v1/connect/ca/configuration', {
    needs: permission('operator', 'write'),
    what: 'returns the CA configuration',
    handler: configuration,
    atLeader: true,
  }),
  route('PUT', '/v1/connect/ca/configuration', {
    needs: permission('operator', 'write'),
    body: CaConfiguration,
    what: 'changes the CA configuration',
    handler: configure,
    atLeader: true,
    notRelayed: caNotRelayed,
  }),
  ...caRootRoutes,
  route('GET', '/v1/agent/connect/ca/roots', {
    mayLag: true,
    needs: needsNothing('root certificates are public'),
    takes: ['index', 'wait', 'pem'],
    what: 'returns the CA roots from the agent',
    handler: roots,
  }),
  route('GET', '/v1/agent/connect/ca/leaf/*', {
    scope: 'partition',
    needs: permission('service', 'write', named),
    takes: ['index', 'wait'],
    what: 'issues a certificate and key for a service',
    handler: leaf,
    agentLocal: true,
    relayed: true,
    plain: true,
  }),
]
