/** The partner's side of `isthmus share`: which caller a bare peer name stands for, when it can call, and what it does next. */
import { UserError } from '../../../lib/user-error.ts'
import { podCallersNote } from '../../../mesh/catalog/kubernetes.ts'
import { hostService } from '../../../mesh/catalog/single-host.ts'
import { isSameName } from '../../../mesh/names/service-name.ts'
import { say, type AgentCall } from '../../command.ts'
import { runWithPort } from '../../host-operation.ts'
import { printNotes } from '../../known-names.ts'
import { poll } from '../../poll.ts'
import { noAddress } from '../../../lib/net/address.ts'
import type { PeeringJson } from '../../../wire/api/peering.ts'

const readPeerings = (client: AgentCall['client']) => client.json('GET', '/v1/peerings')

export function isBarePeer(caller: string): boolean {
  return !caller.includes('@')
}

/** A bare name must be a peering, because it may also be a service whose `@PEER` was forgotten. */
export async function expandCallers({ client }: AgentCall, callers: readonly string[]): Promise<string[]> {
  const peerings = callers.some(isBarePeer) ? await readPeerings(client) : []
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

/** A host that only dials out opens its reverse sessions at its first share with a peer. The peer's calls fail until it has noticed them. */
export async function awaitReverseSessions({ client, context }: AgentCall, callers: readonly string[]): Promise<void> {
  const services = await client.json('GET', '/v1/agent/services')
  if (services['mesh-gateway']?.TaggedAddresses?.wan?.Address !== noAddress) return
  const read = async () => (await readPeerings(client)).filter(({ Name }) => callers.some(each => isSameName(each.split('@')[1]!, Name)))
  const isReverse = ({ Ways }: PeeringJson) => Ways?.Incoming === 'reverse'
  await poll(async () => (await read()).every(each => each.State !== 'ACTIVE' || each.IsGuest || isReverse(each)), 15_000)
  for (const { Name, IsGuest } of (await read()).filter(each => !isReverse(each)))
    context.stderr.write(
      `Warning: ${Name} cannot reach this host yet. ${IsGuest ? 'A guest needs an open port: isthmus up --public HOST:PORT' : 'To find the cause: isthmus check'}\n`,
    )
}

/** `callers` are as the user has written them. */
export async function printImportSteps(
  { client, args, context }: AgentCall,
  callers: readonly string[],
  { port, wasShared }: { port: number | undefined; wasShared: boolean | undefined },
): Promise<void> {
  // The token may not read peerings.
  const peerings = await readPeerings(client).catch(() => [])
  const isOfPods = (caller: string) => peerings.some(each => each.IsKubernetes && isSameName(each.Name, caller.split('@').at(-1)!))
  printNotes(context, callers.filter(isBarePeer).filter(isOfPods).map(podCallersNote))
  const peers = callers.filter(each => isBarePeer(each) && !isOfPods(each))
  const pods = callers.filter(each => !isBarePeer(each) && isOfPods(each)).map(each => each.split('@'))
  if (wasShared || peers.length + pods.length === 0) return
  const [datacenter] = await client.json('GET', '/v1/catalog/datacenters')
  const service = /[*,]/.test(args.join()) ? 'SERVICE' : args[0]
  for (const [caller, peer] of pods)
    say(context, `Next, at ${peer}: the pods of ${caller} call the host name ${service}.virtual.${datacenter}.consul`)
  for (const peer of peers) {
    say(context, `${hostService}@${peer} stands for the programs that use the port which ${peer} opens.`)
    say(context, `Next, at ${peer}: isthmus import ${service}@${datacenter} --listen ${port ?? 'PORT'}`)
    // A peer does not say how it was set up.
    say(context, `  or, if it has not run "up": ${runWithPort(hostService, `${service}@${datacenter}`, port ?? 'PORT')}`)
  }
}
