/** Expands a bare peer name in `share --with` to the service that makes the calls of the peer's `import --listen`. */
import { UserError } from '../../lib/user-error.ts'
import { hostService } from '../../mesh/catalog/single-host.ts'
import { isSameName } from '../../mesh/names/service-name.ts'
import { say, type AgentCall } from '../command.ts'

export function isBarePeer(caller: string): boolean {
  return !caller.includes('@')
}

/** A bare name must be a peering, because it may also be a service whose `@PEER` was forgotten. */
export async function expandCallers({ client }: AgentCall, callers: readonly string[]): Promise<string[]> {
  const peerings = callers.some(isBarePeer) ? await client.json<{ Name: string; IsGuest?: boolean }[]>('GET', '/v1/peerings') : []
  return callers.map(name => {
    if (!isBarePeer(name)) return name
    const peering = peerings.find(each => isSameName(each.Name, name))
    if (!peering)
      throw new UserError(
        `There is no peer ${name}. Create it with "isthmus invite" or "isthmus accept", or write a caller as SERVICE@PEER.`,
      )
    if (peering.IsGuest)
      throw new UserError(`${name} is a guest, so name its caller: --with CALLER@${name}. To see its callers: isthmus guest read ${name}`)
    return `${hostService}@${peering.Name}`
  })
}

export async function printImportSteps({ client, args, context }: AgentCall, peers: readonly string[], port?: number): Promise<void> {
  if (peers.length === 0) return
  const [datacenter] = await client.json<string[]>('GET', '/v1/catalog/datacenters')
  const service = /[*,]/.test(args.join()) ? 'SERVICE' : args[0]
  for (const peer of peers)
    say(
      context,
      `${hostService}@${peer} stands for the programs that use the port which ${peer} opens.\nNext, at ${peer}: isthmus import ${service}@${datacenter} --listen ${port ?? 'PORT'}`,
    )
}
