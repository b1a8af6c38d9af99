/** Detects a data directory of Consul. isthmus cannot read its files, so an agent would start there as a new, empty cluster. */
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { MeshError } from '../../lib/errors.ts'
import type { Role } from './noted.ts'
import { hasOwnData } from './own-data.ts'

/** Every Consul agent has a directory `serf`, and a server also `raft`. */
const marks = ['raft', 'serf']

/**
 * Throws if a server's directory has only Consul's data. Returns a warning if it also has a store of isthmus, or if the agent is a client,
 * which loses only the services that were registered over the API.
 */
export function checkConsulData(dataDir: string | undefined, role: Role = 'server'): string | undefined {
  const found = dataDir === undefined ? [] : marks.filter(name => existsSync(join(dataDir, name)))
  if (dataDir === undefined || found.length === 0) return undefined
  const what = `data_dir ${dataDir} holds data of Consul (${found.join(', ')})`
  if (hasOwnData(dataDir)) return `${what}, which are not read; the agent uses its own store beside them`
  if (role === 'client')
    return `${what}, which are not read: services and checks that were registered over the API must be registered again`
  throw new MeshError(
    'unsupported',
    `${what}, which isthmus cannot read: it would start as an empty cluster. Set another data_dir, then move the data: keys with "consul kv export" and "isthmus kv import", services from their files; docs/move-from-consul.md has the rest`,
  )
}
