/** The requests and responses of the routes for keys, sessions, transactions and events. */
import * as z from 'zod'
import { duration } from '../../lib/shape.ts'
import { sessionLimits, ServiceCheck, type Session } from '../../mesh/catalog/session.ts'
import type { RecordJson, Indexes, InPartition, QueryMeta } from './json.ts'

export const SessionRequest = z.looseObject({
  name: z.string().default(''),
  node: z.string().default(''),
  lockDelayMs: duration('LockDelay').default(sessionLimits.defaultLockDelayMs),
  behavior: z.string().default(''),
  ttl: z.string().default(''),
  nodeChecks: z.array(z.string()).optional(),
  serviceChecks: z.array(ServiceCheck).nullable().default(null),
  /** Former name of `nodeChecks`. */
  checks: z.array(z.string()).optional(),
})

export interface UserEvent {
  ID: string
  Name: string
  /** The payload in base64. */
  Payload: string | null
  NodeFilter: string
  ServiceFilter: string
  TagFilter: string
  Version: number
  LTime: number
}

export type SessionJson = RecordJson<typeof Session>

export interface KvPair extends Indexes, InPartition {
  LockIndex: number
  Key: string
  /** A uint64, which `JSON.parse` rounds above 2^53. */
  Flags: number
  /** The value in base64. */
  Value: string | null
  Session?: string
}

export interface KvApi {
  /** With `?keys` the response lists names, and with `?raw` it is the value. */
  'GET /v1/kv/*': { response: KvPair[] | string[]; content: 'text/plain' }
  'PUT /v1/kv/*': { request: Uint8Array | string | object; response: boolean }
  'DELETE /v1/kv/*': { response: boolean }
  'PUT /v1/session/create': { request: typeof SessionRequest; response: { ID: string } }
  'PUT /v1/session/destroy/*': { response: boolean }
  'PUT /v1/session/renew/*': { response: SessionJson[] }
  'GET /v1/session/info/*': { response: SessionJson[] }
  'GET /v1/session/node/*': { response: SessionJson[] }
  'GET /v1/session/list': { response: SessionJson[] }
  /** The request is JSON text, because its flags may exceed 2^53. */
  'PUT /v1/txn': {
    request: string
    response: { Results: unknown[] | null; Errors: { OpIndex: number; What: string }[] | null } & Partial<QueryMeta>
  }
  'PUT /v1/event/fire/*': { request: Uint8Array; response: UserEvent }
  'GET /v1/event/list': { response: UserEvent[] }
}
