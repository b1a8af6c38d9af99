/** Checks that `isthmus import --allow-origin ''` has left no web page admitted. */
import { apiPath } from '../../../api-client/api-path.ts'
import type { AgentClient } from '../../../api-client/client.ts'
import { doing } from '../../../api-client/errors.ts'
import { hostPort, isLoopbackHost } from '../../../lib/net/address.ts'
import { ipv4Loopback } from '../../../lib/dial/loopback.ts'
import { decode } from '../../../lib/shape.ts'
import { shellWord } from '../../../lib/text/shell-word.ts'
import { UserError } from '../../../lib/user-error.ts'
import { originListsOf } from '../../../mesh/authorization/imports.ts'
import { allowedOrigins, isLoopbackPort, portTarget } from '../../../mesh/catalog/managed-service.ts'
import { Upstream } from '../../../mesh/catalog/service.ts'
import { hostService } from '../../../mesh/catalog/single-host.ts'
import type { ImportedServices } from '../../../mesh/config/imported-services.ts'
import { pagesText } from '../../../mesh/match/allowed-origin.ts'
import { coversService, servicesOverlap } from '../../../mesh/names/imported-hosts.ts'
import { sidecarId } from '../../../mesh/names/service-name.ts'
import type { ImportTarget } from '../../../mesh/sharing/import-items.ts'
import type { AgentCall } from '../../command.ts'
import { readImportEntries } from './import-requests.ts'

/** Throws if an import or a port of the agent's host still admits web pages to one of the services. */
export async function demandNoOrigins({ client, sameAgent }: AgentCall, targets: readonly ImportTarget[]): Promise<void> {
  const [entries, ports] = await Promise.all([readImportEntries(client), portsOfHost(client)])
  const staying = targets.flatMap(({ peer, services }) => [
    ...services.flatMap(service => ofImports(entries, peer, service)),
    ...ports
      .filter(port => [port.destinationPeer, '*'].includes(peer) && services.some(each => coversService(each, port.destinationName)))
      .flatMap(ofPort),
  ])
  if (staying.length > 0)
    throw new UserError(['Web pages are still admitted:', ...Array.from(new Set(staying), line => line + sameAgent)].join('\n  '))
}

function ofImports(entries: readonly ImportedServices[], peer: string, service: string): string[] {
  const peers = peer === '*' ? entries.map(each => each.name) : [peer]
  return peers
    .flatMap(each => originListsOf(entries, service, each))
    .flatMap(({ entry, items, isForAllPeers }) =>
      items.flatMap(({ name, allowedOrigins: origins = [] }) => {
        if (origins.length === 0 || !servicesOverlap(service, name)) return []
        const command = `isthmus import ${shellWord(`${name}@${entry}`)}${isForAllPeers ? ' --all-peers' : ''} --allow-origin ''`
        return `the import of ${name}@${entry} admits ${pagesText(origins)}; to end it: ${command}`
      }),
    )
}

function ofPort(port: Upstream): string[] {
  const [address, number] = [port.localBindAddress || ipv4Loopback, port.localBindPort ?? 0]
  const origins = allowedOrigins(port) ?? (isLoopbackPort(port) ? [] : ['*'])
  if (origins.length === 0) return []
  // Only a port on loopback refuses web pages, so the command moves any other port there.
  const listen = shellWord(hostPort(isLoopbackHost(address) ? address : ipv4Loopback, number))
  const command = `isthmus import ${shellWord(portTarget(port))} --listen ${listen} --allow-origin ''`
  return [`the port ${hostPort(address, number)} admits ${pagesText(origins)}; to end it: ${command}`]
}

async function portsOfHost(client: AgentClient): Promise<Upstream[]> {
  const reading = client.call('GET', apiPath('/v1/agent/service/*', sidecarId(hostService)), {}, [404])
  const { status, body } = await doing('checking the ports of this host', reading)
  const upstreams = status === 404 ? [] : (client.parse(body).Proxy?.Upstreams ?? [])
  return upstreams.flatMap(each => {
    const decoded = decode(Upstream, each)
    if (!decoded.ok) throw new UserError('Cannot read the ports of this host; use the program of the same release as its agent')
    return decoded.value.destinationPeer ? decoded.value : []
  })
}
