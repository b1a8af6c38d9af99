/** The DNS server of a client agent. It has the same sockets, settings and replies as on a server, but gets its names from a server. */
import type { MeshError } from '../../../lib/errors.ts'
import type { Resolver } from '../../identity/acl/resolver.ts'
import { startDnsListener, type DnsListenerOptions, type DnsServer } from '../../mesh/dns/listener.ts'
import type { Names } from '../../mesh/dns/names.ts'
import { RefusedNames, problemOfToken } from '../../mesh/dns/refused-names.ts'
import { createResponder } from '../../mesh/dns/responder.ts'
import type { RemoteNames } from './names.ts'

export interface ClientDnsOptions extends Omit<DnsListenerOptions, 'responders'> {
  /** Shared by all listeners. */
  names: RemoteNames
  resolver: Resolver
  /** The current DNS token, or else the default token; empty if the agent has none. */
  defaultToken: () => string
  datacenter: string
}

export function startClientDnsServer(options: ClientDnsOptions): Promise<DnsServer> {
  const { names, resolver, defaultToken, random = Math.random } = options
  return startDnsListener({
    ...options,
    responders(config, recursors) {
      const view = names.view({ onlyPassing: config.dnsConfig.onlyPassing, random })
      const create = (seen: Names) =>
        createResponder({ ...options, config, recursors, names: seen, partition: names.partition, versions: names.updates.cache })
      const responder = create(view)
      const refusing = (token: string, problem: MeshError) => {
        return { token, problem: problem.message, responder: create(new RefusedNames(view, resolver, problem)) }
      }
      let refused: ReturnType<typeof refusing> | undefined
      return () => {
        names.updates.checkToken()
        const token = defaultToken()
        // Revalidate the token in the background, or discover that it now exists. The result applies to later queries.
        if (token !== '') void resolver.learn?.(token)
        const problem = problemOfToken(resolver, token)
        // Once a token was refused, DNS treats it as refused until a server accepts it.
        if (problem?.code === 'permission-denied')
          refused = refused?.problem === problem.message ? { ...refused, token } : refusing(token, problem)
        else if (!problem || refused?.token !== token) refused = undefined
        return refused?.responder ?? responder
      }
    },
  })
}
