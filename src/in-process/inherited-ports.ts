/** The ports of the upstreams, passed on in the environment: child processes and worker threads reach mesh names through them. */
import type { Place } from '../mesh/mesh-names.ts'
import { nameKey } from '../mesh/service-name.ts'
import { names } from '../mesh/snapshot.ts'
import type { NamedPort, UpstreamPorts } from './upstream-ports.ts'

const variable = 'ISTHMUS_MESH_PORTS'
const placeVariable = 'ISTHMUS_MESH_PLACE'
/** The system starts no program with a variable of more than 128 KiB. */
const maxLength = 65_536

type Row = [name: string, protocol: string, address: string, port: number, socketPath: string]

export function passPortsOn(upstreams: Iterable<NamedPort & { name: string }>, { partition, datacenter }: Place): void {
  process.env[placeVariable] = JSON.stringify({ partition, datacenter })
  const rows = [...upstreams].map((each): Row => [
    nameKey(each.name),
    each.protocol,
    each.listen.address,
    each.port() ?? 0,
    each.listen.socketPath ?? '',
  ])
  const text = JSON.stringify(rows)
  process.env[variable] = text.length > maxLength ? '[]' : text
}

/** `absence` says who has the mesh. Names that were not passed on fail with it, instead of being looked up in DNS. */
export function inheritedPorts(absence: string): UpstreamPorts {
  const rows = JSON.parse(process.env[variable] ?? '[]') as Row[]
  const ports = new Map(
    rows.map(([name, protocol, address, port, socketPath]) => [
      name,
      { protocol, listen: { address, port, socketPath }, port: () => port },
    ]),
  )
  const place = process.env[placeVariable]
  return {
    place: place === undefined ? undefined : (JSON.parse(place) as Place),
    at: () => undefined,
    atPath: () => undefined,
    named: name => ports.get(names.of(name)),
    whyUnknown: () => `it was no upstream at the start; ${absence}`,
  }
}
