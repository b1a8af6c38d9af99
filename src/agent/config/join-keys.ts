/** The configuration keys that make an agent a server or a client, and that tell a client how to join. */
import * as z from 'zod'
import { duration } from '../../lib/shape.ts'
import { partitionNameProblem } from '../../mesh/names/partition-name.ts'
import { ofClients, ofServers } from './noted.ts'

const onServer = 'servers discover each other through etcd'

export const defaultReconnectTimeoutMs = 72 * 3_600_000

export const joinKeys = {
  /** Whether the agent is a server. If unset, `isClient` infers the role from the join settings and the data_dir. */
  server: z.boolean().optional(),
  /** Either key makes the agent a server that may start alone. `bootstrapExpect` above 1 requires `store.etcd`. */
  bootstrap: ofServers(z.boolean().default(false), undefined, false),
  bootstrapExpect: ofServers(z.number().int().min(0).default(0), undefined, 0),
  /** A join token, or `@` followed by the path of a file that contains one. */
  joinToken: z.string().optional(),
  /** The admin partition of a client. Default: the one that it has joined, or that its join token names. */
  partition: z
    .string()
    .toLowerCase()
    .refine(
      name => name === '' || partitionNameProblem(name) === undefined,
      'must be up to 63 letters, digits and dashes, with a letter first and no dash last',
    )
    .optional(),
  retryJoin: z.array(z.string()).default([]),
  /** Deprecated alias of `retryJoin`. */
  startJoin: z.array(z.string()).default([]),
  retryIntervalMs: ofClients(duration('retry_interval').default(30_000), onServer),
  /** Maximum number of join attempts; 0 means no limit. */
  retryMax: ofClients(z.number().int().min(0).default(0), onServer),
  /** Agents and servers with the same key accept each other without a join token. */
  encrypt: z
    .string()
    .refine(
      text => [0, 16, 24, 32].includes(Buffer.from(text, 'base64').length) && isBase64(text),
      'must be 16, 24 or 32 bytes as base64, as isthmus keygen makes them',
    )
    .optional(),
  /** Whether a client removes its node from the catalog when it is stopped. By default it does so on both SIGTERM and SIGINT. */
  leaveOnTerminate: ofClients(z.boolean().optional(), 'a server keeps its node in the catalog', false),
  skipLeaveOnInterrupt: ofClients(z.boolean().optional(), 'a server keeps its node in the catalog', true),
  /** How long after a node has failed the servers remove it. */
  reconnectTimeoutMs: duration('reconnect_timeout').default(defaultReconnectTimeoutMs),
}

function isBase64(value: string): boolean {
  return /^[A-Za-z0-9+/]*={0,2}$/.test(value) && value.length % 4 === 0
}

export type JoinKey = keyof typeof joinKeys
