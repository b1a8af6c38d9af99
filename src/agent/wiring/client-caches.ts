/** Wires what a client agent caches of its servers' responses: reads, proxy snapshots and DNS names. */
import { join } from 'node:path'
import type { Clock } from '../../lib/clock.ts'
import type { Closing } from '../../lib/closing.ts'
import type { Logger } from '../../lib/log.ts'
import { extendsTokens } from '../../mesh/acl/settings.ts'
import { ClientAccess } from '../client/acl/client-access.ts'
import { RemoteNames } from '../client/dns/names.ts'
import { OutageCache } from '../client/outage-cache.ts'
import { NameDiskCache } from '../client/dns/disk-cache.ts'
import { SnapshotCache } from '../client/snapshots/snapshot-cache.ts'
import { ProxySnapshots } from '../client/snapshots/proxy-snapshots.ts'
import { RegistrationTokens } from '../nodes/local/registration-tokens.ts'
import { adoptSidecarToken } from '../client/acl/sidecar-token.ts'
import { ReadCache } from '../client/relay/read-cache.ts'
import { Relay } from '../client/relay/relay.ts'
import { Reporter } from '../client/link/reporter.ts'
import { clientDirectory } from '../config/own-data.ts'
import { isForwarded } from '../apis/http/guard.ts'
import type { LocalParts } from '../apis/http/parts.ts'
import { isFromThisHost } from '../apis/http/registrant.ts'
import type { RelayRequest } from '../apis/http/server.ts'
import { OwnHost } from '../mesh/snapshots/own-host.ts'
import type { ClientLink } from './client-link.ts'

/** A joined host waits this long for a slow server, and then its proxies must ask again. Their requests time out after 10 s. */
export const currentRulesMs = 8000

interface CacheOptions
  extends ClientLink, Pick<LocalParts, 'tables' | 'localAgent' | 'metrics' | 'defaultToken' | 'dnsToken' | 'usesLoopbackDns'> {
  acl: ClientAccess
  relay: Relay
  tokens: RegistrationTokens
  reporter: Reporter
  /** The token of a host that has joined with `isthmus up`. */
  hostToken: string | undefined
  clock: Clock
  logger: Logger
  closing: Closing
}

export function openClientCaches(options: CacheOptions) {
  const { config, partition, membership, connection, clusterClock, secret, tables, localAgent, tokens, reporter, acl, relay } = options
  const { hostToken, defaultToken, dnsToken, metrics, clock, logger, closing } = options
  const { dataDir, nodeName } = config
  const reads = closing.keep(
    new ReadCache({
      link: connection,
      defaultToken,
      isEnabled: config.httpConfig.useCache,
      relay: (request, response) => relay.relay(request, response),
      clock,
    }),
  )
  const cache = { directory: dataDir && join(dataDir, clientDirectory, 'snapshots'), secret, logger }
  // A removed host needs the cached snapshots to make its running sidecars refuse their callers.
  const kept = hostToken ? new OutageCache(cache, () => connection.isCutOff || membership.isRefused) : new SnapshotCache(cache)
  const snapshots = closing.keep(
    new ProxySnapshots({
      link: connection,
      node: nodeName,
      partition,
      kept,
      corrections: new OwnHost(tables, nodeName, () => Boolean(hostToken) && membership.isRefused),
      localAgent,
      resolver: acl.resolver,
      extendsTokens: extendsTokens(config.acl.remote.downPolicy),
      ...(hostToken && { timeouts: { keptMs: currentRulesMs, firstMs: currentRulesMs } }),
      defaultToken,
      async onAccepted(proxyId, token) {
        if (!(await adoptSidecarToken(proxyId, token, { localAgent, tokens, resolver: acl.resolver }))) return
        logger.info({ proxyId }, 'the token of a registration was deleted; the service now uses the token of its sidecar')
        reporter.changed()
      },
      isClosing: () => closing.hasBegun,
      request: (path, headers, method) => relay.request(path, headers, method),
      metrics,
      clock,
      clusterClock,
      logger,
    }),
  )
  // Disconnect before the snapshot streams close; see `isClosing`.
  closing.keep(connection)
  const viewer = { defaultToken: dnsToken, usesLoopbackDns: options.usesLoopbackDns }
  const names = closing.keep(new RemoteNames({ link: connection, partition, ...viewer, metrics, clock, logger }))
  if (dataDir) {
    const path = join(dataDir, clientDirectory, 'dns-names.json')
    const { updates } = names
    closing.keep(new NameDiskCache({ updates, path, secret, ...viewer, clock, logger }))
  }
  // Restart open streams and reads, or they would stay authorized by the previous default token when ACLs are enforced.
  acl.agentTokens.onChange(() => {
    snapshots.renewDefaultToken()
    relay.renewDefaultToken()
    names.updates.checkToken()
    reporter.changed()
  })
  const relayRequest: RelayRequest = (request, response, origin) => {
    // A request that came through an HTTP proxy is always relayed, because only a server may authorize it.
    if (!isForwarded(request.headers) && snapshots.serve(request, response, !isFromThisHost(origin, request.headers))) return 'stream'
    return reads.relay(request, response)
  }
  return { snapshots, names, relayRequest }
}
