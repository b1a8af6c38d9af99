/**
 * The `store` block: where a server stores its cluster's data. Without the block, the data is in the data_dir, and the cluster has one
 * server.
 */
import { resolve } from 'node:path'
import * as z from 'zod'
import { hostOfUrl, isLoopbackHost } from '../../lib/net/address.ts'
import { MeshError } from '../../lib/errors.ts'
import { ofServers } from './noted.ts'

const endpoint = z
  .string()
  // The error message omits the value, which may contain a password.
  .refine(text => isEndpoint(text), 'must be a URL such as https://10.0.0.1:2379, without credentials; set those in username and password')

const EtcdBlock = z.object({
  /** May be empty here, because another file may list the endpoints. */
  endpoints: z.array(endpoint).default([]),
  caFile: z.string().optional(),
  certFile: z.string().optional(),
  keyFile: z.string().optional(),
  username: z.string().optional(),
  password: z.string().optional(),
  prefix: z
    .string()
    .regex(/^[\w./-]{0,200}$/, 'must be up to 200 letters, digits, slashes, dots and dashes')
    .optional(),
})

export const storeKeys = {
  store: ofServers(z.object({ etcd: EtcdBlock.optional() }).prefault({}), 'the servers have the store'),
}

/** The etcd in which the servers of a cluster share their store. Paths are absolute. */
export interface EtcdSettings {
  endpoints: string[]
  caFile: string | undefined
  certFile: string | undefined
  keyFile: string | undefined
  username: string | undefined
  password: string | undefined
  /** Prefix of all etcd keys of the cluster. */
  prefix: string
}

export function etcdSettings(
  block: z.infer<typeof EtcdBlock> | undefined,
  datacenter: string,
  warnings: string[],
): EtcdSettings | undefined {
  if (!block) return undefined
  const { endpoints, username, password } = block
  if (endpoints.length === 0) {
    throw new MeshError('invalid', 'store.etcd names no etcd; set endpoints = ["https://HOST:2379"], preferably with all of its members')
  }
  const path = (file: string | undefined) => (file ? resolve(file) : undefined)
  if (Boolean(block.certFile) !== Boolean(block.keyFile)) {
    const [there, missing] = block.certFile ? ['cert_file', 'key_file'] : ['key_file', 'cert_file']
    throw new MeshError('invalid', `store.etcd has a ${there} and no ${missing}; set both, or neither if etcd asks for no certificate`)
  }
  if (password && !username) throw new MeshError('invalid', 'store.etcd has a password and no username; set both')
  const open = endpoints.find(each => each.startsWith('http:') && !isLoopbackHost(hostOfUrl(each)))
  if (open !== undefined) {
    warnings.push(`store.etcd.endpoints: ${open} has no TLS, so the network can read and change the data of the cluster; use https://`)
  }
  return {
    // Deduplicate, or an endpoint that two files list would be tried twice.
    endpoints: [...new Set(endpoints)],
    caFile: path(block.caFile),
    certFile: path(block.certFile),
    keyFile: path(block.keyFile),
    username: username || undefined,
    password: username ? password : undefined,
    prefix: block.prefix || `isthmus/${datacenter}`,
  }
}

function isEndpoint(text: string): boolean {
  if (!URL.canParse(text)) return false
  const { protocol, hostname, username, password, pathname, search } = new URL(text)
  return /^https?:$/.test(protocol) && hostname !== '' && `${username}${password}${search}` === '' && pathname === '/'
}
