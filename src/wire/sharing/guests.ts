/**
 * The request and response bodies of /v1/isthmus/guests. A guest is a partner that runs no mesh and calls with client certificates. The
 * body of a PUT is a `Guest` (mesh/peering/guest.ts), with its fields in upper camel case.
 */
import * as z from 'zod'
import type { AccessReport } from './access-report.ts'

export const guestsPath = '/v1/isthmus/guests'
export const confirmSettingsPath = `${guestsPath}/confirm-settings` as const

export interface GuestCertificate {
  PEM: string
  /** SHA-256, as `openssl x509 -fingerprint -sha256` prints it. */
  Fingerprint: string
  Subject: string
  /** Both in RFC 3339. */
  NotBefore: string
  NotAfter: string
}

export interface GuestView {
  Name: string
  CAs: GuestCertificate[]
  Callers: { Name: string; Certificates: GuestCertificate[]; SubjectAltNames: string[] }[]
  /** True if a peering token was generated for the guest. The guest becomes a peer when that token is used. */
  IsConverting: boolean
  /** The services that the guest can call, by name. Empty if the request's ACL token lacks `mesh:read`. */
  URLs: Record<string, string>
  ModifyIndex: number
}

/** The response to GET /v1/isthmus/guests. */
export interface GuestList {
  /** Empty until `Guests.Domain` is set in the mesh entry. */
  Domain: string
  /** The name of the `file-system-certificate` that gateways present. If empty, they present a certificate of the cluster's CA. */
  Certificate: string
  /** The WAN addresses of the mesh gateways, as `host:port`. */
  Gateways: string[]
  Guests: GuestView[]
}

/** The response to GET /v1/isthmus/guests/NAME/instructions. `Notes` are for the operator. */
export interface GuestInstructions {
  Text: string
  Notes: string[]
}

/** The response to PUT /v1/isthmus/guests/NAME. */
export interface GuestResult {
  Guest: GuestView
  Warnings: string[]
  /** The words of the commands in `Warnings` (lib/text/advice.ts). */
  Commands?: string[][] | undefined
  Access?: AccessReport | undefined
}

/** The response to POST /v1/isthmus/guests/confirm-settings. */
export interface SettingsConfirmation {
  Access: AccessReport
  /** The reasons why gateways cannot use the certificate files. */
  Problems: { Text: string; Advice: string; Commands?: string[][] | undefined }[]
}

export const ConvertRequest = z.object({
  /** Confirms that the new peer may inherit shares that have `*` as their service or caller. */
  acceptWildcards: z.boolean().optional(),
  serverExternalAddresses: z.array(z.string()).optional(),
  dryRun: z.boolean().optional(),
})

/** The response to POST /v1/isthmus/guests/NAME/convert. */
export interface ConvertResult {
  /** The shares that the peer inherits, one line each. */
  Shares: string[]
  /** Absent after a dry run. */
  PeeringToken?: string
  Warnings?: string[]
}
