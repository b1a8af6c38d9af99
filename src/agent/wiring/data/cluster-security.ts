/**
 * Decides whether a server runs in secure mode. A new cluster does, unless its configuration chooses otherwise, and stores that choice
 * once. A cluster of an earlier release has no stored choice, and follows its configuration alone, so that an upgrade stops no call.
 */
import type { Logger } from '../../../lib/log.ts'
import { advised, isthmus, plainText } from '../../../lib/text/advice.ts'
import type { AgentConfig } from '../../config/load.ts'
import { statedSecurity, type SecurityChoice } from '../../config/security-choice.ts'
import { putRecord } from '../../state/catalog/commit.ts'
import { keys } from '../../state/catalog/keys.ts'
import type { Store } from '../../state/store/store.ts'

export interface ClusterSecurity {
  /** The configuration, with the settings of secure mode if the stored choice implies them. */
  config: AgentConfig
  /** False if neither the store nor the configuration has a choice. */
  isChosen: boolean
}

const toOpen = plainText(
  advised`set secure = false, restart, and run "${isthmus`acl mode off`}" with the token in data_dir/management-token`,
)
const descriptions: Record<SecurityChoice, string> = {
  secure: `this cluster is secure: unless configured otherwise, it has HTTPS, and ACLs and intentions deny by default; to open it, ${toOpen}`,
  acl: 'this cluster was created with acl.enabled, so it has the ports and tokens of its configuration; for HTTPS and a management token, set secure = true',
  open: 'this cluster was created without ACLs, as its configuration chose; to protect it, see docs/acl.md#enable-acls-in-a-running-cluster',
}

/** Call this before the tables are opened and the CA is created. */
export async function openClusterSecurity(given: AgentConfig, store: Store, logger: Logger): Promise<ClusterSecurity> {
  const stated = statedSecurity(given)
  if (!given.dev) await storeIfNew(store, stated ?? 'secure', given)
  const stored = await readChoice(store)
  const config = stored === 'secure' && given.secure === undefined ? given.asSecure() : given
  const choice = config.secure ? 'secure' : stored
  if (choice !== undefined && (config.secure || choice !== 'secure')) logger.info({ security: choice }, descriptions[choice])
  // In an earlier release, `acl.enabled` alone allowed by default, which nobody has chosen.
  const isStated = stated === 'acl' ? given.acl.defaultPolicy !== undefined || given.secure === false : stated !== undefined
  return { config, isChosen: given.dev || stored !== undefined || isStated }
}

/** Stores the choice if the cluster has no CA yet. Of several servers that start together, the first one decides. */
async function storeIfNew(store: Store, choice: SecurityChoice, { acl, hasAclBlock }: AgentConfig): Promise<void> {
  const absent = [keys.security(), keys.caConfiguration(), keys.aclMode()]
  // An existing cluster must start without a write, because its disk may be full.
  for (const key of absent) if (await store.get(key)) return
  const mode = putRecord(keys.aclMode(), { mode: 'enforce', defaultPolicy: acl.defaultPolicy ?? 'deny' })
  await store.txn({
    compare: absent.map(key => ({ key, modRevision: 0 })),
    ops: [
      putRecord(keys.security(), { choice }),
      ...(choice === 'acl' ? [mode] : []),
      ...(choice === 'secure' && !hasAclBlock ? [putRecord(keys.loopbackDns(), {})] : []),
    ],
  })
}

async function readChoice(store: Store): Promise<SecurityChoice | undefined> {
  const entry = await store.get(keys.security())
  return entry && (JSON.parse(Buffer.from(entry.value).toString()) as { choice: SecurityChoice }).choice
}
