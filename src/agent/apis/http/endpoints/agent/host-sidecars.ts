/** Lists the sidecars registered with this agent, for `sidecar --all`. A client agent answers this without a server. */
import { createHash } from 'node:crypto'
import { dedicatedKey, httpProxyPortKey, portOf } from '../../../../../mesh/config/proxy-settings.ts'
import { listenAddress, type NodeService } from '../../../../../mesh/catalog/service.ts'
import { maxConnectionsMeta } from '../../../../../mesh/catalog/single-host.ts'
import { hostSidecarsPath, type HostSidecar } from '../../../../../wire/proxies/host-sidecars.ts'
import { blockUntil, hashParams } from '../../blocking.ts'
import { filtered } from '../../needs.ts'
import { json } from '../../reply.ts'
import { route, type LocalCall, isAtServer } from '../../route.ts'

async function hostSidecars(call: LocalCall) {
  const { localAgent, config } = call.agent
  const known = hashParams(call)
  const read = () => {
    const all = [...localAgent.services().values()].filter(each => each.kind === 'connect-proxy')
    const readable = call.caller.only(all, each => call.caller.may('service', 'read', each.service))
    const maxConnections = Number(config.nodeMeta[maxConnectionsMeta]) || undefined
    const sidecars = readable.map(each => ({ ...entryOf(each, config.advertiseAddr), maxConnections }))
    const list = {
      trustDomain: isAtServer(call) ? call.agent.ca.trustDomain : undefined,
      isComplete: readable.length === all.length,
      sidecars,
    }
    const hash = createHash('sha256').update(JSON.stringify(list)).digest('hex')
    return { ...call.unfiltered.nodeServices(config.nodeName), value: { ...list, hash } }
  }
  return json((await blockUntil(call, read, ({ value }) => value.hash !== known.hash, known.waitMs)).value)
}

function entryOf(service: NodeService, address: string): HostSidecar {
  const { id, proxy, meta } = service
  return {
    proxyId: id,
    serviceId: proxy.destinationServiceId || id,
    service: proxy.destinationServiceName ?? '',
    listen: listenAddress({ node: { address }, service }),
    httpProxyPort: portOf(proxy.config?.[httpProxyPortKey]),
    // Nomad's sidecars count as dedicated, because its Envoys run in network namespaces, so their ports would look free.
    isDedicated: proxy.config?.[dedicatedKey] === true || meta?.['external-source'] === 'nomad' || service.runsElsewhere === true,
  }
}

export const hostSidecarsRoute = route('GET', hostSidecarsPath, {
  needs: filtered,
  takes: ['hash', 'wait'],
  what: 'lists the sidecars of this agent for `sidecar --all`; ?hash= waits for a change',
  handler: hostSidecars,
  agentLocal: true,
})
