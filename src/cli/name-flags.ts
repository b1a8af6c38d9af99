/** Declares --http-proxy and --upstream, which let an app call services that are not upstreams in its sidecar's registration. */
import { InvalidArgumentError, type Command } from 'commander'
import type { HostPort } from '../lib/net/address.ts'
import { parseServiceName } from '../mesh/explain/why-report.ts'
import { parseMeshName } from '../mesh/plan/mesh-names.ts'
import { names } from '../mesh/snapshot/snapshot.ts'
import { nameKey } from '../mesh/names/service-name.ts'
import { parseLoopback } from './address.ts'

export interface NameFlags {
  httpProxy?: HostPort
  /** Local ports by upstream name. Port 0 means any free port. */
  upstream?: ReadonlyMap<string, number>
}

/** Set `hasChild` if the command starts the app. The port of --upstream is then optional, because the app learns it from the environment. */
export function withNameFlags(command: Command, { hasChild }: { hasChild: boolean }): Command {
  const form = hasChild ? 'SERVICE[@PEER][:PORT]' : 'SERVICE[@PEER]:PORT'
  const addUpstream = (text: string, before: NameFlags['upstream']) => {
    const [, given = '', port = 0] = /^([^:\s]+)(?::(\d+))?$/.exec(text) ?? []
    const name = parseMeshName(given) ?? parseServiceName(nameKey(given))
    if (name === undefined || Number(port) > 65_535 || (!hasChild && Number(port) === 0))
      throw new InvalidArgumentError(`write ${form}, such as db@west:5432.`)
    if (before?.has(names.of(name))) throw new InvalidArgumentError('name each service once.')
    return new Map(before).set(names.of(name), Number(port))
  }
  const variable = hasChild ? ', which the program finds in $SERVICE_PEER_PORT' : ''
  return command
    .option('--http-proxy <address>', 'loopback host:port of an HTTP proxy through which the app calls any service by name', parseLoopback)
    .option('--upstream <service>', `${form}: open a port on 127.0.0.1 for this service${variable}; repeatable`, addUpstream)
}
