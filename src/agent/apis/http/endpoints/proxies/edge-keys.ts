/** Gives an ingress or API gateway the private key of an inline-certificate that one of its listeners uses. */
import { MeshError } from '../../../../../lib/errors.ts'
import { encode } from '../../../../../lib/shape.ts'
import { proxyNode } from '../../../../../wire/proxies/internal-api.ts'
import { KeyRequest, KeyResponse } from '../../../../../wire/proxies/edge-keys.ts'
import { permission } from '../../needs.ts'
import { json } from '../../reply.ts'
import { decodeBody } from '../../request.ts'
import { type Call, type Route, route } from '../../route.ts'
import { directOnly, proxyOf, serviceOfProxy } from './internal.ts'

function key(call: Call) {
  const { name } = decodeBody(call.body, KeyRequest, { prefix: 'Request decode failed' })
  const { proxyId, node } = proxyOf(call)
  const resources = call.agent.snapshots.snapshot(proxyId, node)?.value ?? []
  const certificates = resources.flatMap(({ kind, value }) => (kind === 'listener' ? (value?.tls?.certificates ?? []) : []))
  const isUsed = certificates.some(each => each.source === 'inline' && each.name === name)
  const entry = isUsed ? call.unfiltered.configEntry('inline-certificate', name).value : undefined
  if (!entry)
    throw new MeshError('not-found', `no listener of ${JSON.stringify(proxyId)} has the inline-certificate ${JSON.stringify(name)}`)
  return json(encode(KeyResponse, { certPem: entry.certificate, keyPem: entry.privateKey }), { 'Cache-Control': 'no-store' })
}

export const edgeKeyRoutes: Route[] = [
  route('PUT', '/v1/internal/isthmus/edge-key/:proxy', {
    scope: 'partition',
    needs: permission('service', 'write', serviceOfProxy),
    body: KeyRequest,
    what: 'gives an ingress or API gateway the private key of a certificate of its listeners',
    handler: key,
    takes: [proxyNode],
    agentLocal: true,
    relayed: true,
    directOnly,
  }),
]
