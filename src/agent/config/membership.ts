/**
 * Decides whether a server may start when its configuration expects other servers. With `store.etcd`, it finds them in the shared store.
 * Without it, the server continues as its own cluster if its data_dir has data. With an empty data_dir it refuses to start, because it
 * would unexpectedly become a new cluster.
 */
import { MeshError } from '../../lib/errors.ts'
import { checkConsulData } from './consul-data.ts'
import { hasOwnData } from './own-data.ts'
import type { FileConfig } from './schema.ts'
import type { AgentConfig } from './resolve.ts'
import type { UnservedConfig } from './unserved.ts'

/**
 * Returns the setting that expects other servers although `store.etcd` is not set. Returns undefined if there is none, or if `bootstrap` or
 * `bootstrap_expect = 1` lets the server start alone.
 */
export function joinSetting(file: FileConfig, { autoConfig, autoEncrypt }: UnservedConfig): string | undefined {
  const { store, bootstrap, bootstrapExpect, retryJoin, startJoin } = file
  if (store.etcd || bootstrap || bootstrapExpect === 1) return undefined
  if (retryJoin.length > 0) return 'retry_join'
  if (startJoin.length > 0) return 'start_join'
  if (autoConfig?.enabled) return 'auto_config'
  if (autoEncrypt?.tls) return 'auto_encrypt.tls'
  return bootstrapExpect > 1 ? `bootstrap_expect = ${bootstrapExpect}` : undefined
}

const missing = 'servers of one cluster share a store, and this one has none to share'
const choices =
  'add store { etcd { endpoints = ["https://HOST:2379"] } } on all servers, set bootstrap_expect = 1 if this is the only one of a new cluster, or server = false if this host belongs to the cluster of another server'

/** As in Consul, `--dev` starts a cluster of one server and never one that waits for others. */
export function judgeDevServer({ bootstrapExpect, store }: FileConfig): void {
  if (bootstrapExpect <= 1 || store.etcd) return
  throw new MeshError(
    'unsupported',
    `bootstrap_expect = ${bootstrapExpect} is not allowed with --dev, which starts a cluster with one server; leave it out, or set 1`,
  )
}

/** Returns a warning if the server may start, and throws if not. `dataDir` is undefined if only files are checked. */
export function judgeMembership(setting: string, dataDir: string | undefined): string {
  if (dataDir === undefined) return `${setting}: ${missing}. With an empty data_dir the agent would not start; ${choices}`
  if (hasOwnData(dataDir)) return `${setting} has no meaning here: ${missing}. It continues with the data in ${dataDir}`
  checkConsulData(dataDir)
  throw new MeshError('unsupported', `${setting}: ${missing}. ${dataDir} is empty, and it would become a new cluster; ${choices}`)
}

/**
 * Returns an error message if a server on etcd lacks the `encrypt` key. The server needs it to obtain the cluster key, which encrypts the
 * secrets in the store.
 */
export function lackingKey({ etcd, encryptKey }: Pick<AgentConfig, 'etcd' | 'encryptKey'>): string | undefined {
  if (!etcd || encryptKey) return undefined
  return 'store.etcd needs encrypt: servers use it to share the cluster key. Set encrypt to the same key on all servers; "isthmus keygen" makes one'
}
