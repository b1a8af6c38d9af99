/** Describes the public address of a host, and verifies that partners follow a change of it. */
import type { AgentClient } from '../../../api-client/client.ts'
import { type HostPort, hostPort, noAddress } from '../../../lib/net/address.ts'
import { UserError } from '../../../lib/user-error.ts'
import { apiPath } from '../../../api-client/api-path.ts'
import type { ServiceNodeJson } from '../../../wire/api/catalog.ts'
import type { CliContext } from '../../context.ts'
import { poll } from '../../poll.ts'
import { listedOnce } from '../diagnostics/check/result.ts'
import type { Host, Settings } from './host.ts'
import type { Phases, Up } from './step.ts'

const reconnectMs = 30_000

const addressText = (address: HostPort | undefined) => address && hostPort(address.host, address.port)

export function reachText({ public: wan, listen }: Settings): string {
  if (!wan) return 'It only dials out.'
  const isForwarded = listen && addressText(listen) !== addressText(wan)
  const step = isForwarded
    ? `forward that to ${addressText(listen)} without terminating TLS`
    : `let TCP port ${wan.port} through your firewall`
  return `Partners reach it at ${addressText(wan)}; ${step}.`
}

/** Returns a message if only some hosts of the cluster are public. Partners dial all gateways, and cannot fail over to the others. */
export async function partlyPublic({ name, public: wan }: Settings, client: AgentClient): Promise<string | undefined> {
  const gateways = await client.json('GET', apiPath('/v1/catalog/service/*', 'mesh-gateway'))
  const isPublic = (each: ServiceNodeJson) => each.ServiceTaggedAddresses?.wan?.Address !== noAddress
  const other = gateways.find(each => each.Node !== name && isPublic(each) !== Boolean(wan))
  if (!other) return undefined
  const [open, closed] = wan ? [name, other.Node] : [other.Node, name]
  return `partners can dial ${open}, but not ${closed}. Give "isthmus up" on ${closed} its own --public HOST:PORT.`
}

export async function publicAddressStep({ host, context, former, warn }: Up<unknown>): Promise<Phases> {
  const verifyMove = await watchMove(host, former, context)
  const verify = async () => {
    const mistake = await partlyPublic(host.settings, host.client())
    if (mistake) warn(mistake)
    await verifyMove()
  }
  return { needsServer: reachText(former) !== reachText(host.settings), verify }
}

/** Call this before the processes change. The returned function throws if a partner that was connected does not return. */
async function watchMove(host: Host, former: Settings, context: CliContext): Promise<() => Promise<void>> {
  const [before, now] = [former.public, host.settings.public].map(addressText)
  if (!before || (before === now && addressText(former.listen) === addressText(host.settings.listen))) return async () => {}
  /** Returns the names of the partners that dial this host, and whose peering is in this state. */
  const partners = async (state: string) => {
    const peerings = await host.client().json('GET', '/v1/peerings')
    return peerings.flatMap(each => (each.State === state && !each.PeerID && !each.IsGuest ? each.Name : []))
  }
  let missing = now ? await partners('ACTIVE').catch(() => []) : []
  if (before !== now) {
    const away = now ? await partners('FAILING').catch(() => []) : []
    const left = away.length > 0 ? `disconnected partners (${listedOnce(away)})` : `${missing.length > 0 ? 'disconnected ' : ''}partners`
    context.stderr.write(
      `Warning: ${left}, guests and unused invitations still dial ${before}. If that no longer leads here, run for each partner: isthmus invite PARTNER --renew\n`,
    )
  }
  return async () => {
    const haveReturned = async () => {
      const present = new Set(await partners('ACTIVE'))
      missing = missing.filter(name => !present.has(name))
      return missing.length === 0
    }
    if (await poll(haveReturned, reconnectMs)) return
    const listen = former.listen ? `--listen ${addressText(former.listen)}` : '--no-listen'
    throw new UserError(
      `The change is applied, but ${listedOnce(missing)} cannot connect at ${now} yet, so calls fail. Open or forward that port, or return: isthmus up --public ${before} ${listen}`,
    )
  }
}
