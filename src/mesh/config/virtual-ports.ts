/** The `VirtualPorts` of `service-defaults`: the service that each port of `NAME.virtual.consul` leads to. */
import * as z from 'zod'

/** The limit for one name, which also applies to an imported host. */
export const maxNamedPorts = 16

export const VirtualPort = z.object({ port: z.number().int().default(0), service: z.string().default('') })
export type VirtualPort = z.infer<typeof VirtualPort>

export function* virtualPortProblems(ports: readonly VirtualPort[] = []): Iterable<string> {
  if (ports.length > maxNamedPorts) return yield `VirtualPorts may list at most ${maxNamedPorts} ports`
  for (const [i, { port, service }] of ports.entries()) {
    if (port < 1 || port > 65_535) yield `VirtualPorts[${i}].Port must be between 1 and 65535`
    else if (ports.findIndex(each => each.port === port) < i) yield `VirtualPorts[${i}].Port: ${port} is listed twice`
    if (!/^[^\s*@?/]+$/.test(service))
      yield `VirtualPorts[${i}].Service must be the name of one service, without a peer; a service-resolver can redirect that name to a peer`
  }
}
