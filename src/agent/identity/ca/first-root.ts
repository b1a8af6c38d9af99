/** Gives a cluster its id and first root, or a new root if the key of its active one is lost. */
import { randomUUID } from 'node:crypto'
import type { Clock } from '../../../lib/clock.ts'
import type { Logger } from '../../../lib/log.ts'
import { keys } from '../../state/catalog/keys.ts'
import type { CaRoot } from '../../state/catalog/tables/tables.ts'
import type { Store } from '../../state/store/store.ts'
import {
  configurationWith,
  putConfiguration,
  putKey,
  putIssuance,
  putRoot,
  readConfigurationRecord,
  readKey,
  readRoots,
  SerialNumbers,
  type StoredConfiguration,
} from './ca-records.ts'
import { ownConfiguration, readConfiguration, readSettings, type GivenConfiguration } from './configuration.ts'
import { checkRoot, clusterIdOf, isActive, readImportedRoot } from './imported-root.ts'
import { issuerSource } from './issuer-sources.ts'
import { checkByHandshake, renewalWarning, signingRootOf } from './issuer.ts'
import { newRoot, type SigningRoot } from './root.ts'

export interface FirstRootOptions {
  store: Store
  datacenter: string
  clock: Clock
  logger: Logger
  /** The UUID in the trust domain of a new cluster. Default: random. */
  clusterId?: string | undefined
  /** `ca_provider` of the agent's configuration. A provider other than `consul` also applies to an existing cluster. */
  provider?: string | undefined
  /** `ca_config` of the agent's configuration. */
  initialConfig?: Record<string, unknown>
}

/** Returns the revision that contains the cluster's configuration and an active root with its key. */
export async function ensureRoot(options: FirstRootOptions): Promise<{ revision: number; isNew: boolean }> {
  const { store, logger } = options
  const stored = await readConfigurationRecord(store)
  if (!stored) return createCluster(options)
  const active = (await readRoots(store)).find(root => root.active)
  if (active && !(await readKey(store, active.id))) return { revision: await replaceRoot(options, stored, active), isNew: false }
  if (active && !namesActiveRoot(options, active)) {
    logger.warn(
      { root: active.id },
      'ca_config applies to new clusters only: this one keeps its root; change it with PUT /v1/connect/ca/configuration',
    )
  }
  return { revision: store.revision, isNew: false }
}

/**
 * True if the agent's configuration supplies the active root, or no root at all. An invalid configuration returns false instead of
 * throwing, because it must not fail the start of a cluster that already has a root.
 */
function namesActiveRoot(options: FirstRootOptions, active: CaRoot): boolean {
  try {
    const { privateKey, rootCert } = ownConfiguration(options)
    const own = readImportedRoot(privateKey, rootCert)
    return own === undefined || isActive(own, active)
  } catch {
    return false
  }
}

async function createCluster(options: FirstRootOptions): Promise<{ revision: number; isNew: boolean }> {
  const given = ownConfiguration(options)
  const own = readImportedRoot(given.privateKey, given.rootCert)
  const clusterId = options.clusterId ?? (own?.rootCert === undefined ? undefined : clusterIdOf(own.rootCert)) ?? randomUUID()
  const { root, key } = await configuredRoot(options, given, clusterId, 1)
  const { revision, ok } = await options.store.txn({
    compare: [{ key: keys.caConfiguration(), modRevision: 0 }],
    ops: [
      putConfiguration(configurationWith({ ...given.configuration, clusterId }, own && root)),
      putIssuance({ lastSerial: 1, neededUntilMs: {} }),
      putKey(root.id, key),
      putRoot(root),
    ],
  })
  // If the comparison failed, another server has created the cluster first.
  return { revision, isNew: ok }
}

/** Returns the root that the agent's configuration supplies or names a source for, or else a new root with its settings. */
async function configuredRoot(
  options: FirstRootOptions,
  given: GivenConfiguration,
  clusterId: string,
  serial: number,
): Promise<SigningRoot> {
  const [settings, trustDomain, nowMs] = [readSettings(given.configuration.config), `${clusterId}.consul`, options.clock.nowMs()]
  const source = issuerSource(given, 'agent')
  const own = readImportedRoot(given.privateKey, given.rootCert)
  if (own?.rootCert !== undefined) checkRoot(own.rootCert, trustDomain, settings.leafTtlMs, nowMs)
  if (!source) return newRoot({ clusterId, serial, settings, nowMs, own })
  const signing = signingRootOf(await source.fetch({ trustDomain, settings }), clusterId)
  await checkByHandshake(signing, options.datacenter)
  const warning = renewalWarning(signing.root)
  if (warning) options.logger.warn(warning)
  return signing
}

/**
 * Replaces a root whose private key is unreadable because the cluster key that encrypted it was lost. The cluster keeps its id. It keeps
 * its root only if the agent's configuration supplies that root.
 */
async function replaceRoot(options: FirstRootOptions, stored: StoredConfiguration, active: CaRoot): Promise<number> {
  const { store, logger } = options
  const { serial } = await new SerialNumbers(store).take()
  const own = namesActiveRoot(options, active) ? ownConfiguration(options) : undefined
  const isSupplied = own !== undefined && (own.configuration.provider !== 'consul' || own.privateKey !== '')
  const given = isSupplied ? own : readConfiguration({ config: configurationWith(stored, undefined).config })
  const { root, key } = await configuredRoot(options, given, stored.clusterId, serial)
  const isSame = root.id === active.id
  const { provider, config } = given.configuration
  const { revision } = await store.txn({
    compare: [{ key: keys.caConfiguration(), modRevision: stored.modifyIndex }],
    ops: [
      putConfiguration(configurationWith({ ...stored, provider, config }, given.privateKey === '' ? undefined : root)),
      putKey(root.id, key),
      ...(isSame ? [] : [putRoot({ ...active, active: false })]),
      putRoot({ ...root, intermediateCerts: isSame ? active.intermediateCerts : null }),
    ],
  })
  if (!isSame) logger.warn({ root: root.id, previous: active.id }, 'the key of the CA root is lost; the CA has created a new root')
  return revision
}
