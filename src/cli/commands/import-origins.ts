/** The checks of `isthmus import --allow-origin`: it alone changes no caller's access, and an empty value leaves no web page admitted. */
import { apiPath } from '../../api-client/api-path.ts'
import type { AgentClient } from '../../api-client/client.ts'
import { doing } from '../../api-client/errors.ts'
import { hostPort, isLoopbackHost } from '../../lib/net/address.ts'
import { ipv4Loopback } from '../../lib/dial/loopback.ts'
import { decode } from '../../lib/shape.ts'
import { shellWord } from '../../lib/text/shell-word.ts'
import { UserError } from '../../lib/user-error.ts'
import { coversCall, importEntryOf, mayImport, originListsOf } from '../../mesh/authorization/imports.ts'
import { allowedOrigins, portTarget } from '../../mesh/catalog/managed-service.ts'
import { Upstream } from '../../mesh/catalog/service.ts'
import { hostService } from '../../mesh/catalog/single-host.ts'
import { emptyImports, type ImportedService, type ImportedServices } from '../../mesh/config/imported-services.ts'
import { pagesText } from '../../mesh/match/allowed-origin.ts'
import { coversService, servicesOverlap } from '../../mesh/names/imported-hosts.ts'
import { sidecarId } from '../../mesh/names/service-name.ts'
import type { ImportFlags, Targets } from './import-entries.ts'

/** Throws unless origins can be stored for the service without a new import, and without ending one. */
export function demandImported(entries: readonly ImportedServices[], service: string, peer: string, { allPeers }: ImportFlags): void {
  const entry = importEntryOf(entries, peer)
  if (!entry || !mayImport(entries, hostService, service, peer))
    throw new UserError(
      `Nothing was changed: web pages call as ${hostService}, for which ${service}@${peer} is not imported. To import it, add: --for ${hostService}`,
    )
  if (peer === '*' && !allPeers && !entry.services.some(each => coversCall(each, hostService, service)))
    throw new UserError(`Nothing was changed: ${service} is imported from all peers, so add: --all-peers`)
  const withOwnEntry = [emptyImports(peer), ...entries]
  const wouldEnd = ({ name, callers }: ImportedService) =>
    callers.some(caller => mayImport(entries, caller, name, peer) && !mayImport(withOwnEntry, caller, name, peer))
  if (entry.name !== peer && entry.services.some(wouldEnd))
    throw new UserError(
      `Nothing was changed: an import of its own would end the imports of '*' for ${peer}. To accept that, add --for ${hostService}. ` +
        'To keep them, first repeat them with --all-peers.',
    )
}

/** Throws if an import or a port of the agent's host still admits web pages to one of the services, which are listed by peer. */
export async function demandNoOrigins(client: AgentClient, entries: readonly ImportedServices[], targets: Targets): Promise<void> {
  const ports = await portsOfHost(client)
  const staying = [...targets].flatMap(([peer, services]) => [
    ...services.flatMap(service => ofImports(entries, peer, service)),
    ...ports
      .filter(port => [port.destinationPeer, '*'].includes(peer) && services.some(each => coversService(each, port.destinationName)))
      .flatMap(ofPort),
  ])
  if (staying.length > 0) throw new UserError(['Web pages are still admitted:', ...new Set(staying)].join('\n  '))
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
  const origins = allowedOrigins(port) ?? ['*']
  if (origins.length === 0) return []
  // Only a port on loopback refuses web pages, so the command moves any other port there.
  const listen = shellWord(hostPort(isLoopbackHost(address) ? address : ipv4Loopback, number))
  const command = `isthmus import ${shellWord(portTarget(port))} --listen ${listen} --allow-origin ''`
  return [`the port ${hostPort(address, number)} admits ${pagesText(origins)}; to end it: ${command}`]
}

async function portsOfHost(client: AgentClient): Promise<Upstream[]> {
  const reading = client.call('GET', apiPath`/v1/agent/service/${sidecarId(hostService)}`, {}, [404])
  const { status, body } = await doing('checking the ports of this host', reading)
  const upstreams = status === 404 ? [] : ((client.parse(body) as { Proxy?: { Upstreams?: unknown[] } }).Proxy?.Upstreams ?? [])
  return upstreams.flatMap(each => {
    const decoded = decode(Upstream, each)
    if (!decoded.ok) throw new UserError('Cannot read the ports of this host; use the program of the same release as its agent')
    return decoded.value.destinationPeer ? decoded.value : []
  })
}
