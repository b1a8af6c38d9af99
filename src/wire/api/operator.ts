/** The requests and responses of the routes for a cluster's operator: servers, join tokens, backups, partitions and the audit log. */
import * as z from 'zod'
import { duration } from '../../lib/shape.ts'
import { Partition } from '../../mesh/names/partition.ts'
import type { Wire } from '../../lib/wire-form.ts'
import type { EvictRequest, Removal, RestoreReport } from '../sharing/access-report.ts'
import type { AuditRecord } from '../views/audit.ts'
import type { Indexes, InPartition, QueryMeta } from './json.ts'

export const CreateJoinToken = z.object({
  ttlMs: duration('TTL').optional(),
  uses: z.number().int().optional(),
  node: z.string().max(256).optional(),
  services: z.array(z.string()).max(64).optional(),
  host: z.string().max(63).optional(),
})

/** Also accepts fields that clients send back from a read. `DisableGossip` is ignored, because there is no gossip. */
export const PartitionRequest = Partition.extend({ deletedAt: z.string().nullable().optional(), disableGossip: z.boolean().optional() })

export type PartitionJson = Wire<typeof Partition> & {
  /** The number of records of each kind; only in the response to a read with `?contents`. */
  Contents?: Record<string, number>
}

export interface RaftServer {
  ID: string
  Node: string
  Address: string
  Leader: boolean
  ProtocolVersion: string
  Voter: boolean
  LastIndex: number
}

export interface AutopilotJson extends Indexes {
  CleanupDeadServers: boolean
  LastContactThreshold: string
  MaxTrailingLogs: number
  MinQuorum: number
  ServerStabilizationTime: string
  RedundancyZoneTag: string
  DisableUpgradeMigration: boolean
  UpgradeVersionTag: string
}

export interface AutopilotServer {
  ID: string
  Name: string
  Address: string
  NodeStatus: string
  Version: string
  LastContact: string
  LastTerm: number
  LastIndex: number
  Healthy: boolean
  StableSince: string
  ReadReplica: boolean
  Status: string
  Meta: Record<string, string>
  NodeType: string
}

export interface AutopilotState {
  Healthy: boolean
  FailureTolerance: number
  OptimisticFailureTolerance: number
  Servers: Record<string, AutopilotServer>
  Leader: string
  Voters: string[]
  /** The members of etcd. This is an addition to Consul's response. */
  StoreMembers?: { Name: string; Address: string; Healthy: boolean; Problem?: string }[]
}

export interface Usage {
  Services: number
  ServiceInstances: number
  ConnectServiceInstances: Record<string, number>
  BillableServiceInstances: number
  Nodes: number
}

export interface JoinTokenJson extends InPartition {
  ID: string
  /** Empty if the token is for any node. */
  Node: string
  Host?: string
  Services?: string[]
  Uses: number
  Used: number
  CreateTime: string
  ExpirationTime: string
  /** Set if the token expired while a server's clock was ahead. */
  ExpiredEarly?: boolean
}

export interface OperatorApi {
  'GET /v1/operator/raft/configuration': { response: { Servers: RaftServer[]; Index: number } }
  'DELETE /v1/operator/raft/peer': { response: undefined }
  'POST /v1/operator/raft/transfer-leader': { response: { Success: boolean } }
  'GET /v1/operator/autopilot/configuration': { response: AutopilotJson }
  'PUT /v1/operator/autopilot/configuration': { request: Partial<AutopilotJson>; response: boolean }
  'GET /v1/operator/autopilot/health': { response: unknown }
  'GET /v1/operator/autopilot/state': { response: AutopilotState }
  'GET /v1/operator/keyring': { response: never }
  'POST /v1/operator/keyring': { response: never }
  'PUT /v1/operator/keyring': { response: never }
  'DELETE /v1/operator/keyring': { response: never }
  'GET /v1/operator/usage': { response: { Usage: Record<string, Usage> } & QueryMeta }
  'POST /v1/operator/join-token': { request: typeof CreateJoinToken; response: JoinTokenJson & { JoinToken: string } }
  'GET /v1/operator/join-tokens': { response: JoinTokenJson[] }
  'DELETE /v1/operator/join-token/:id': { response: undefined }
  'PUT /v1/operator/join-token/:id/reinstate': { response: JoinTokenJson }
  'POST /v1/isthmus/evict': { request: typeof EvictRequest; response: Removal }
  'GET /v1/operator/backup': { response: { SavedAt?: string; Failure?: string } }
  'PUT /v1/operator/generation': { response: { Generation: number } }
  'DELETE /v1/operator/rollback': { response: boolean }
  'GET /v1/snapshot': { content: 'application/x-gzip' }
  'PUT /v1/snapshot': { request: Uint8Array; response: RestoreReport | undefined; content: 'text/plain' }
  'GET /v1/snapshot/key': { response: { File: string; ID: string } }
  'PUT /v1/snapshot/key': { response: { File: string; ID: string; Records: number } }
  'GET /v1/status/leader': { response: string }
  'GET /v1/status/peers': { response: string[] }
  'GET /v1/internal/isthmus/data-format': { response: number }
  'GET /v1/internal/federation-states': { response: unknown }
  'GET /v1/internal/federation-states/mesh-gateways': { response: unknown }
  'GET /v1/internal/federation-state/*': { response: unknown }
  'GET /v1/isthmus/audit': { response: AuditRecord[] }
  'GET /v1/partitions': { response: PartitionJson[] }
  'PUT /v1/partition': { request: typeof PartitionRequest; response: PartitionJson }
  'GET /v1/partition/*': { response: PartitionJson }
  'PUT /v1/partition/*': { request: typeof PartitionRequest; response: PartitionJson }
  'DELETE /v1/partition/*': { response: undefined }
}
