/**
 * Detects what a data directory holds: a cluster's store, the files of a server whose store is in etcd, or a client agent's identity. Some
 * configuration mistakes stop a new cluster from starting, but not an existing one. An agent whose configuration would ignore the existing
 * data refuses to start.
 */
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { MeshError } from '../../lib/errors.ts'
import type { Role } from './noted.ts'

/** True if the directory holds the store of a cluster. */
export function hasOwnData(dataDir: string | undefined): boolean {
  return dataDir !== undefined && existsSync(join(dataDir, 'store'))
}

/** The directory in a client agent's data_dir for its certificate and the addresses of its servers. */
export const clientDirectory = 'client'

/** Throws if the directory belongs to an agent of the other role, because its data would be ignored. */
export function judgeDataOf(role: Role, dataDir: string | undefined): void {
  if (role === 'client' && (hasOwnData(dataDir) || sharesStore(dataDir))) {
    throw new MeshError(
      'invalid',
      `data_dir ${dataDir} holds a cluster, and this agent is to be a client of another server; set another data_dir, or server = true to continue with the cluster`,
    )
  }
  if (role === 'server' && hasJoined(dataDir)) {
    throw new MeshError(
      'invalid',
      `data_dir ${dataDir} is that of a client, and this agent is to be a server; set another data_dir, or server = false to continue as a client`,
    )
  }
}

/** Throws if the server would ignore its existing cluster because `store.etcd` was added or removed. */
export function judgeStoreOf(store: 'etcd' | 'own', dataDir: string | undefined): void {
  const restore = '--restore-snapshot FILE (docs/high-availability.md#move-a-cluster-to-etcd-and-back)'
  if (store === 'etcd' && hasOwnData(dataDir)) {
    throw new MeshError(
      'invalid',
      `data_dir ${dataDir} holds a cluster, which a server with store.etcd would not see. To move it: run the agent without store.etcd and with --save-snapshot FILE, rename ${dataDir}/store, and run it with store.etcd and ${restore}`,
    )
  }
  if (store === 'own' && !hasOwnData(dataDir) && sharesStore(dataDir)) {
    throw new MeshError(
      'invalid',
      `data_dir ${dataDir} is that of a server whose cluster is stored in etcd, and store.etcd is not set; set it again. To move the cluster into the data_dir: stop all servers, run this one with store.etcd and --save-snapshot FILE, remove ${dataDir}/server-id, and run it without store.etcd and with ${restore}`,
    )
  }
}

/** Whether this data_dir belongs to a server that has used a shared store (etcd). */
export function sharesStore(dataDir: string | undefined): boolean {
  return dataDir !== undefined && existsSync(join(dataDir, 'server-id'))
}

/** Whether the data_dir holds the cluster key. Without it, a server on etcd needs `encrypt` to get that key. */
export function hasClusterKey(dataDir: string | undefined): boolean {
  return dataDir !== undefined && existsSync(join(dataDir, 'cluster-key'))
}

/** Whether a client agent has joined a cluster with this data_dir. It connects again without a join token. */
export function hasJoined(dataDir: string | undefined): boolean {
  return dataDir !== undefined && existsSync(join(dataDir, clientDirectory))
}
