/** /v1/discovery-chain: the compiled discovery chain of a service, optionally with overrides. */
import { MeshError } from '../../../../../lib/errors.ts'
import { decode, encode } from '../../../../../lib/shape.ts'
import { ChainAnswer, ChainOverrides } from '../../../../../mesh/routing/discovery-chain.ts'
import { callerOn, readChain, readChainOnce } from '../../../../state/catalog/entries/chains.ts'
import type { CompiledChain } from '../../../../../mesh/routing/discovery-chain-compiler.ts'
import { readHeaders } from '../../catalog-reads.ts'
import { blockingRead } from '../../blocking.ts'
import { badRequest } from '../../errors.ts'
import { parseJson } from '../../json.ts'
import { json } from '../../reply.ts'
import { type Call, type Route, route } from '../../route.ts'
import { named, permission } from '../../needs.ts'

const gatewayModes = new Set(['', 'none', 'local', 'remote'])

function overridesOf(call: Call): ChainOverrides | undefined {
  if (call.method !== 'POST') return undefined
  const parsed = parseJson(call.body)
  if (!parsed.ok) throw badRequest(`Request decoding failed: ${parsed.error}`)
  const decoded = decode(ChainOverrides, parsed.value, { weak: true })
  if (!decoded.ok) throw badRequest(`Request decoding failed: ${decoded.issues.map(issue => issue.message).join('; ')}`)
  if (!gatewayModes.has(decoded.value.overrideMeshGateway.mode ?? '')) throw badRequest('Invalid OverrideMeshGateway.Mode parameter')
  return decoded.value
}

async function chain(call: Call) {
  if (call.rest === '') throw badRequest('Missing chain name')
  const { agent, rest: service } = call
  const overrides = overridesOf(call)
  const datacenter = call.query.get('compile-dc') || agent.config.datacenter
  const { trustDomain } = agent.ca
  const localCaller = callerOn(agent.config.nodeName, call.unfiltered)
  const read = overrides === undefined && datacenter === agent.config.datacenter ? readChain : readChainOnce
  const reading = await blockingRead(call, () => {
    const compiled = read(call.unfiltered, { service, datacenter, trustDomain, overrides, localCaller })
    const address = call.unfiltered.virtualIp(service)
    return {
      value: { compiled: compiled.value, address: address.value },
      index: Math.max(compiled.index, address.index),
      topics: [...compiled.topics, ...address.topics],
    }
  })
  const { compiled, address } = reading.value
  return json(answerOf(compiled, address), readHeaders(call, reading, { cacheable: true }))
}

function answerOf(compiled: CompiledChain, address: string | undefined) {
  if (!compiled.ok) throw new MeshError('invalid', compiled.problem)
  // A name gets a virtual address when it is first used. Before that, both lists are null.
  const lists = address === undefined ? { auto: null, manual: null } : { auto: [address], manual: [] }
  return encode(ChainAnswer, { chain: { ...compiled.chain, autoVirtualIps: lists.auto, manualVirtualIps: lists.manual } })
}

const what = 'compiles the discovery chain of a service; ?compile-dc= as seen from elsewhere'

const takes = ['index', 'wait', 'cached', 'compile-dc'] as const

export const discoveryChainRoutes: Route[] = [
  route('GET', '/v1/discovery-chain/*', { scope: 'partition', needs: permission('service', 'read', named), takes, what, handler: chain }),
  route('POST', '/v1/discovery-chain/*', {
    scope: 'partition',
    needs: permission('service', 'read', named),
    takes,
    body: ChainOverrides,
    what: `${what}, with overrides`,
    handler: chain,
  }),
]
