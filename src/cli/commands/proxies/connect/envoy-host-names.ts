/**
 * Resolves the host names in an Envoy bootstrap before Envoy starts. Envoy itself resolves names only in clusters, and exits or crashes on
 * a name in any other address.
 */
import { isIP, isIPv4 } from 'node:net'
import { systemResolver } from '../../../../lib/dial/resolver.ts'
import { messageOf } from '../../../../lib/errors.ts'
import { UserError } from '../../../../lib/user-error.ts'
import type { CliContext } from '../../../context.ts'

type Addressed = { address?: { socket_address?: { address?: unknown } } } | null | undefined

interface Bootstrap {
  admin?: Addressed
  static_resources?: { listeners: Addressed[] }
  stats_sinks?: ({ typed_config?: Addressed } | null)[]
}

/** Changes `bootstrap` in place. A metrics sink whose host does not resolve is removed, so that Envoy still starts and serves traffic. */
export async function resolveHostNames(
  bootstrap: Bootstrap,
  { stderr }: Pick<CliContext, 'stderr'>,
  resolver = systemResolver,
): Promise<void> {
  const resolve = async (owner: Addressed) => {
    const socket = owner?.address?.socket_address
    if (typeof socket?.address !== 'string' || isIP(socket.address)) return
    const host = socket.address
    const addresses = await resolver.resolve(host).catch((error: unknown) => {
      throw new UserError(`cannot resolve ${host} for Envoy (${messageOf(error)}); correct the name, or use an IP address`)
    })
    socket.address = addresses.find(isIPv4) ?? addresses[0]
  }
  await Promise.all([bootstrap.admin, ...(bootstrap.static_resources?.listeners ?? [])].map(resolve))
  for (const sink of bootstrap.stats_sinks ?? []) {
    await resolve(sink?.typed_config).catch((error: unknown) => {
      stderr.write(`Warning: a metrics sink is disabled until Envoy restarts: ${messageOf(error)}\n`)
      bootstrap.stats_sinks = bootstrap.stats_sinks!.filter(each => each !== sink)
    })
  }
}
