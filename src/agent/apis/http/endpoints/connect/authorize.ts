/**
 * POST /v1/agent/connect/authorize: tells whether the owner of a certificate may connect to a service. Intentions with HTTP permissions
 * cannot be evaluated without a request, so they do not allow the connection. Callers from a peer or another partition are denied unless an
 * intention for that peer or partition allows them.
 */
import * as z from 'zod'
import { decidingFor, intentionsOf, isPlainAllow, withPartitions, type Intention } from '../../../../../mesh/config/intention.ts'
import { parseSpiffeId } from '../../../../../mesh/names/spiffe.ts'
import { entriesTo } from '../../../../state/catalog/entries/intention-entries.ts'
import { badRequest } from '../../errors.ts'
import { json } from '../../reply.ts'
import { decodeBody } from '../../request.ts'
import { type Call, type Route, route } from '../../route.ts'
import { handlerDemands } from '../../needs.ts'
import { partitionOf } from '../../../../../mesh/names/partition-name.ts'
import { callingPartitions } from '../../../../state/catalog/partition-exports.ts'
import { isRevoked } from '../../../../../mesh/names/revoked-certificates.ts'

const Request = z.object({
  target: z.string().default(''),
  targetNamespace: z.string().optional(),
  clientCertUri: z.string().default('').meta({ wire: 'ClientCertURI' }),
  clientCertSerial: z.string().default(''),
})

function authorize(call: Call) {
  const { target, clientCertUri, clientCertSerial } = decodeBody(call.body, Request, { prefix: 'Request decode failed' })
  if (target === '') throw badRequest('Target service must be specified')
  const identity = parseSpiffeId(clientCertUri)
  if (identity === undefined) throw badRequest('ClientCertURI not a valid Connect identifier')
  if (identity.kind !== 'service') throw badRequest('ClientCertURI is not that of a service')
  call.caller.demand('service', 'write', target)
  const { defaultIntentionPolicy } = call.agent.acl
  const tables = call.unfiltered
  const headers = { 'X-Cache': 'MISS' }
  const denied = (Reason: string) => json({ Authorized: false, Reason }, headers)
  const bundles = tables.trustBundles().value.filter(bundle => bundle.trustDomain === identity.trustDomain)
  const { peer = '', revocations } = bundles.find(bundle => partitionOf(bundle.exportedPartition) === identity.partition) ?? {}
  const revoked = identity.trustDomain === call.agent.ca.trustDomain ? tables.revoked().value : revocations?.revoked
  if (revoked && isRevoked(revoked, clientCertSerial, identity.partition)) return denied('The client certificate is revoked')
  if (peer === '' && bundles.length > 0) return denied(`There is no peering with the partition ${identity.partition} of that cluster`)
  const partition = peer === '' && identity.partition !== tables.partitionName ? identity.partition : undefined
  if (partition !== undefined) {
    const cluster = { datacenter: call.agent.config.datacenter, trustDomain: call.agent.ca.trustDomain }
    if (!callingPartitions(tables, target, cluster).value.includes(partition))
      return denied(`${target} is not exported to the partition ${partition}`)
  }
  const concerned = entriesTo(tables, target)
    .value.flatMap(intentionsOf)
    .filter(each => (each.sourcePeer ?? '') === peer && each.sourcePartition === partition)
    .sort((a, b) => b.precedence - a.precedence)
  const intention = decidingFor(identity.service, concerned, peer === '' && !partition ? defaultIntentionPolicy : 'deny')
  if (intention)
    return json({ Authorized: isPlainAllow(intention), Reason: reasonOf(withPartitions(intention, tables.partitionName)) }, headers)
  if (peer !== '') return denied(`Callers of peer ${peer} are denied by default`)
  if (partition) return denied(`Callers of partition ${partition} are denied by default`)
  return json({ Authorized: defaultIntentionPolicy === 'allow', Reason: 'Default behavior configured by ACLs' }, headers)
}

function reasonOf(intention: Intention): string {
  const { sourceName, sourcePartition, destinationName, destinationPartition, permissions, precedence, action } = intention
  const named = (name: string, partition: string | undefined) => `${partition ? `${partition}/` : ''}default/${name}`
  const pair = `${named(sourceName, sourcePartition)} => ${named(destinationName, destinationPartition)}`
  const last = (permissions ?? []).length > 0 ? `Permissions: ${permissions!.length}` : `Action: ${(action ?? '').toUpperCase()}`
  return `Matched ${(permissions ?? []).length > 0 ? 'L7' : 'L4'} intention: ${pair} (Precedence: ${precedence}, ${last})`
}

export const authorizeRoutes: Route[] = [
  route('POST', '/v1/agent/connect/authorize', {
    scope: 'partition',
    needs: handlerDemands('service:write for the target'),
    body: Request,
    what: 'checks whether the owner of a certificate may connect to a service',
    handler: authorize,
    agentLocal: true,
    relayed: true,
  }),
]
