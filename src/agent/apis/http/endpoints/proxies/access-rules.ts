/** Serves the access rules of a service or a mesh gateway to a holder of its certificate, without a token (wire/proxies/access-rules.ts). */
import { hash, verify, X509Certificate } from 'node:crypto'
import { MeshError } from '../../../../../lib/errors.ts'
import { isTrustedChain } from '../../../../../lib/tls/certificate-chain.ts'
import { certificateBlocks } from '../../../../../lib/tls/pem.ts'
import { parseSpiffeId } from '../../../../../mesh/names/spiffe.ts'
import { resourceKey } from '../../../../../mesh/plan/plan.ts'
import { isRevoked } from '../../../../../mesh/names/revoked-certificates.ts'
import {
  accessRulesLimits,
  accessRulesPath,
  AccessRulesRequest,
  ServiceRules,
  signedText,
} from '../../../../../wire/proxies/access-rules.ts'
import { badRequest } from '../../errors.ts'
import { parseJson } from '../../json.ts'
import { needsNothing } from '../../needs.ts'
import { json } from '../../reply.ts'
import { type Call, route } from '../../route.ts'

const maxChain = 8
const kinds = new Set(['intentions', 'jwt-provider', 'roots', 'guest'])
const unproven = () =>
  new MeshError('permission-denied', 'Permission denied: the request is not signed with a valid certificate of a proxy')

/** Throws unless the proof is signed with a current certificate of a local service or mesh gateway. */
function provenBy({ certPem, signature }: AccessRulesRequest['proofs'][number], atMs: number, { agent: { ca } }: Call) {
  const roots = ca.roots().value.roots.map(each => new X509Certificate(each.rootCert))
  try {
    const chain = certificateBlocks(certPem)
      .slice(0, maxChain)
      .map(pem => new X509Certificate(pem))
    const { subjectAltName = '', publicKey, serialNumber } = chain[0]!
    const id = parseSpiffeId(/^(?:[^"]*, )?URI:([^\s",]+)$/.exec(subjectAltName)?.[1] ?? '')
    const isProxy = id?.kind === 'service' || id?.kind === 'mesh-gateway'
    const isLocal = isProxy && id.trustDomain === ca.trustDomain && isTrustedChain(chain, roots, Date.now())
    if (isLocal && verify('sha256', signedText(atMs), publicKey, Buffer.from(signature, 'base64'))) return { ...id, serialNumber }
  } catch {
    // A malformed certificate or signature proves nothing.
  }
  throw unproven()
}

async function accessRules(call: Call) {
  const parsed = parseJson(call.body)
  const request = parsed.ok && AccessRulesRequest.safeParse(parsed.value).data
  if (!request) throw badRequest('Request decode failed: the body must have atMs, proofs and digest')
  if (Math.abs(Date.now() - request.atMs) > accessRulesLimits.skewMs) throw unproven()
  const proven = request.proofs.map(each => provenBy(each, request.atMs, call))
  const { partition } = proven[0]!
  const parts = call.agent.partitions?.get(partition)
  if (!parts) throw unproven()
  const { tables, snapshots } = parts
  const read = () => {
    if (proven.some(each => each.partition !== partition || isRevoked(tables.revoked().value, each.serialNumber, partition)))
      throw unproven()
    const ofGateway = proven[0]!.kind === 'mesh-gateway' ? snapshots.ofMeshGateway() : undefined
    const names = new Set(proven.flatMap(each => (each.kind === 'service' ? each.service : [])))
    const readings = ofGateway ? [ofGateway] : Array.from(names, each => snapshots.ofService(each))
    const gateway = ofGateway?.rules
    const all = readings.flatMap(each => each.value)
    const services = all.flatMap(each => (each.kind === 'self' ? ServiceRules.parse(each.value) : []))
    const resources = [...new Map(all.filter(each => kinds.has(each.kind)).map(each => [resourceKey(each), each])).values()]
    const digest = hash('sha256', JSON.stringify([services, gateway, resources.map(each => [each.name, each.version])]))
    const response = { digest, revision: tables.revision, ...(digest !== request.digest && { rules: { services, gateway, resources } }) }
    return { response, topics: readings.flatMap(each => each.topics) }
  }
  const { response, topics } = read()
  const hasChanged = !response.rules && (await tables.waitFor(topics, tables.revision, accessRulesLimits.waitMs, call.signal))
  return json(hasChanged ? read().response : response)
}

export const accessRulesRoute = route('PUT', accessRulesPath, {
  needs: needsNothing('the request is signed with the certificate of the proxy'),
  body: 'bytes',
  bodyLimit: accessRulesLimits.bytes,
  takes: ['proxy-node'],
  what: 'returns the access rules of a proxy whose token is refused',
  handler: accessRules,
  agentLocal: true,
  relayed: true,
})
