/** The requests and responses of the routes for certificates and intentions. */
import * as z from 'zod'
import { Permission } from '../../mesh/config/intention-entry.ts'
import { JwtRequirement } from '../../mesh/config/intention-entry.ts'
import type { Wire } from '../../lib/wire-form.ts'
import type { Intention } from '../../mesh/config/intention.ts'
import type { RotateRequest, RootChange, DropRequest, KeyReplacement } from '../cluster/ca-api.ts'
import type { Indexes, InPartition } from './json.ts'

/** The body of an intention write. Fields that Consul computes itself, or takes from the config entry, are accepted and ignored. */
export const IntentionRequest = z.object({
  id: z.string().optional(),
  description: z.string().optional(),
  sourceNs: z.string().optional(),
  sourceName: z.string().optional(),
  sourcePartition: z.string().optional(),
  destinationNs: z.string().optional(),
  destinationName: z.string().optional(),
  destinationPartition: z.string().optional(),
  sourcePeer: z.string().optional(),
  sourceSamenessGroup: z.string().optional(),
  sourceType: z.string().optional(),
  action: z.string().optional(),
  permissions: z.array(Permission).optional(),
  jwt: JwtRequirement.optional(),
  meta: z.record(z.string(), z.string()).nullable().optional(),
  defaultAddr: z.string().optional(),
  defaultPort: z.number().optional(),
  precedence: z.number().optional(),
  createdAt: z.string().optional(),
  updatedAt: z.string().optional(),
  hash: z.string().nullable().optional(),
  createIndex: z.number().optional(),
  modifyIndex: z.number().optional(),
})
export type IntentionRequest = z.infer<typeof IntentionRequest>

export type IntentionJson = Wire<typeof Intention>

export interface RootJson extends Indexes {
  ID: string
  Name: string
  SerialNumber: number
  SigningKeyID: string
  ExternalTrustDomain: string
  NotBefore: string
  NotAfter: string
  RootCert: string
  IntermediateCerts: string[] | null
  Active: boolean
  PrivateKeyType: string
  PrivateKeyBits: number
}

export interface RootList {
  ActiveRootID: string
  TrustDomain: string
  Roots: RootJson[]
}

export interface LeafJson extends Indexes, InPartition {
  SerialNumber: string
  CertPEM: string
  PrivateKeyPEM: string
  Service: string
  ServiceURI: string
  ValidAfter: string
  ValidBefore: string
}

export interface CaConfigurationJson extends Indexes {
  Provider: string
  Config: Record<string, unknown> | null
  State: Record<string, string> | null
  ForceWithoutCrossSigning: boolean
}

export interface ConnectApi {
  'GET /v1/connect/ca/roots': { response: RootList; content: 'application/pem-certificate-chain' }
  'GET /v1/connect/ca/configuration': { response: CaConfigurationJson }
  'PUT /v1/connect/ca/configuration': { request: Partial<CaConfigurationJson>; response: undefined }
  'POST /v1/isthmus/ca/rotate': { request: typeof RotateRequest; response: RootChange }
  'POST /v1/isthmus/ca/drop-roots': { request: typeof DropRequest; response: RootChange }
  'POST /v1/isthmus/ca/replace-keys': { request: typeof RotateRequest; response: KeyReplacement }
  'GET /v1/agent/connect/ca/roots': ConnectApi['GET /v1/connect/ca/roots']
  'GET /v1/agent/connect/ca/leaf/*': { response: LeafJson }
  'POST /v1/agent/connect/authorize': { response: { Authorized: boolean; Reason: string } }
  'GET /v1/connect/intentions': { response: IntentionJson[] }
  'POST /v1/connect/intentions': { request: typeof IntentionRequest; response: { ID: string } }
  'GET /v1/connect/intentions/match': { response: Record<string, IntentionJson[]> }
  'GET /v1/connect/intentions/check': { response: { Allowed: boolean } }
  'GET /v1/connect/intentions/exact': { response: IntentionJson }
  'PUT /v1/connect/intentions/exact': { request: typeof IntentionRequest; response: boolean }
  'DELETE /v1/connect/intentions/exact': { response: boolean }
  'GET /v1/connect/intentions/*': { response: IntentionJson }
  'PUT /v1/connect/intentions/*': { request: typeof IntentionRequest; response: { ID: string } }
  'DELETE /v1/connect/intentions/*': { response: boolean }
}
