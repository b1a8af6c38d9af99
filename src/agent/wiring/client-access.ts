/** Wires a client agent's access control, with the tokens that it caches for an outage. */
import { join } from 'node:path'
import type { Clock } from '../../lib/clock.ts'
import type { Closing } from '../../lib/closing.ts'
import type { Logger } from '../../lib/log.ts'
import { extendsTokens } from '../../mesh/acl/settings.ts'
import { ClientAccess, KeptClusterAcl } from '../client/acl/client-access.ts'
import { TokenCache } from '../client/acl/token-cache.ts'
import { clientDirectory } from '../config/own-data.ts'
import type { SealedStore } from '../state/store/sealed-store.ts'
import type { ClientLink } from './client-link.ts'

interface AccessOptions extends ClientLink {
  store: SealedStore
  clusterAcl: KeptClusterAcl
  clock: Clock
  logger: Logger
  closing: Closing
}

export function openClientAccess(options: AccessOptions): ClientAccess {
  const { config, connection, clusterClock, secret, store, clusterAcl, clock, logger, closing } = options
  const { dataDir, nodeName } = config
  const { downPolicy } = config.acl.remote
  const onDisk = dataDir ? closing.keep(new TokenCache(join(dataDir, clientDirectory, 'tokens.json'), secret, logger)) : undefined
  const keptTokens = extendsTokens(downPolicy) ? onDisk : undefined
  // Clear the token cache file, which is not updated under this `down_policy`. Its stale tokens must not apply if the policy changes back.
  if (!keptTokens) onDisk?.save([])
  return closing.keep(
    new ClientAccess({
      link: connection,
      store,
      kept: clusterAcl,
      keptTokens,
      settings: config.acl,
      dataDir,
      node: nodeName,
      clock,
      clusterClock,
      logger,
    }),
  )
}
