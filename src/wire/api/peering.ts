/** The requests and responses of the routes for peers and guests, and for what is shared with them or imported from them. */
import * as z from 'zod'
import type { Peering } from '../../mesh/peering/peering.ts'
import type { Guest } from '../../mesh/peering/guest.ts'
import type { AppTarget } from '../../lib/dial/app.ts'
import type { AppliedEntry } from '../../mesh/apply/applied-files.ts'
import type { OpenItems, OpenPort } from '../../mesh/apply/open-items.ts'
import type { History } from '../../mesh/apply/history.ts'
import type { EstablishResult, InviteRequest, InviteResult, PartnerUpdate } from '../sharing/invitation.ts'
import type { OffboardRequest, Removal } from '../sharing/access-report.ts'
import type { Status } from '../views/status.ts'
import type { ShareRow, ShareRequest, ShareResult, UnshareRequest } from '../sharing/shares.ts'
import type { ImportRow } from '../sharing/imports.ts'
import type { ImportRequest, ImportResult, UnimportRequest } from '../sharing/import-requests.ts'
import type { AppRequest, AppRemoval, PortRequest, PortResult, PortRemoval } from '../sharing/apps.ts'
import type { GuestList, GuestInstructions, GuestResult, SettingsConfirmation, ConvertRequest, ConvertResult } from '../sharing/guests.ts'
import type { ApplyRequest, ApplyResult, HistoryReport, ImportEdit, DenialRemoval, ShareBatch } from '../sharing/apply.ts'
import type { DrainCalls, DrainedService, DrainJson, DrainRequest } from '../peering/drains.ts'
import type { RecordJson, EmptyJson } from './json.ts'

const shared = {
  peerName: z.string().default(''),
  meta: z.record(z.string(), z.string()).nullable().optional(),
  partition: z.string().optional(),
}

export const PeeringTokenRequest = z.object({ ...shared, serverExternalAddresses: z.array(z.string()).nullable().optional() })

export const EstablishRequest = z.object({
  ...shared,
  peeringToken: z.string().default(''),
  /** Only in isthmus: confirms that an invitation for this name is meant for this cluster. */
  invitedAs: z.string().optional(),
  /** Only in isthmus: confirms that the token's cluster inherits the shares and imports that another one had under this name. */
  inherit: z.boolean().optional(),
  /** Only in isthmus: a failure leaves no new peering in the state PENDING. */
  discardOnFailure: z.boolean().optional(),
})

export type PeeringJson = RecordJson<typeof Peering>

/** The response also has members that `isthmus apply` does not read. */
export interface OpenItemsJson extends OpenItems {
  ports: Record<string, (OpenPort & { target?: string })[]>
  histories?: Record<string, History & { createIndex?: number; modifyIndex?: number }>
}

export interface PeeringApi {
  'POST /v1/peering/token': { request: typeof PeeringTokenRequest; response: { PeeringToken: string } }
  'POST /v1/peering/establish': { request: typeof EstablishRequest; response: EstablishResult }
  'GET /v1/peerings': { response: PeeringJson[] }
  'GET /v1/peering/*': { response: PeeringJson }
  'DELETE /v1/peering/*': { response: undefined }
  'GET /v1/exported-services': { response: { Service: string; Consumers: { Peers?: string[]; Partitions?: string[] } }[] }
  'POST /v1/isthmus/invitations': { request: typeof InviteRequest; response: InviteResult }
  /** Clears the report of a copied peer. With `?refused-keys`, its refused keys are accepted again. */
  'DELETE /v1/isthmus/copies/*': { response: EmptyJson }
  'PUT /v1/isthmus/partners/*': { request: typeof PartnerUpdate; response: EmptyJson }
  'POST /v1/isthmus/offboard': { request: typeof OffboardRequest; response: Removal }
  'GET /v1/isthmus/drains': { response: DrainJson[] }
  'PUT /v1/isthmus/drains': { request: typeof DrainRequest; response: { Services: DrainedService[] } }
  'DELETE /v1/isthmus/drains': { request: typeof DrainRequest; response: { WasDrained: boolean } }
  'GET /v1/isthmus/drains/calls': { response: DrainCalls }
  'GET /v1/isthmus/status': { response: Status }
  'GET /v1/isthmus/shares': { response: ShareRow[] }
  'PUT /v1/isthmus/shares': { request: typeof ShareRequest; response: ShareResult }
  'DELETE /v1/isthmus/shares': { request: typeof UnshareRequest; response: ShareResult }
  'GET /v1/isthmus/imports': { response: ImportRow[] }
  'PUT /v1/isthmus/imports': { request: typeof ImportRequest; response: ImportResult }
  'DELETE /v1/isthmus/imports': { request: typeof UnimportRequest; response: ImportResult }
  'PUT /v1/isthmus/apps': { request: typeof AppRequest; response: ShareResult }
  'DELETE /v1/isthmus/apps': { request: typeof AppRemoval; response: ShareResult }
  'PUT /v1/isthmus/ports': { request: typeof PortRequest; response: PortResult }
  'DELETE /v1/isthmus/ports': { request: typeof PortRemoval; response: PortResult }
  'GET /v1/isthmus/guests': { response: GuestList }
  'GET /v1/isthmus/guests/:name/instructions': { response: GuestInstructions }
  'PUT /v1/isthmus/guests/:name': { request: typeof Guest; response: GuestResult }
  'POST /v1/isthmus/guests/confirm-settings': { response: SettingsConfirmation }
  'POST /v1/isthmus/guests/:name/convert': { request: typeof ConvertRequest; response: ConvertResult }
  'PUT /v1/internal/isthmus/app': { response: { result: ShareResult; target: AppTarget; host?: string } }
  'PUT /v1/internal/isthmus/app-removal': { response: { protocol: string } }
  'PUT /v1/internal/isthmus/port-number': { response: number }
  'PUT /v1/internal/isthmus/port': { response: PortResult }
  'PUT /v1/internal/isthmus/apply': { request: ApplyRequest; response: ApplyResult }
  'GET /v1/internal/isthmus/applied': { response: AppliedEntry[] }
  'PUT /v1/internal/isthmus/applied': { request: z.input<typeof AppliedEntry>; response: number }
  'GET /v1/internal/isthmus/applied/open': { response: OpenItemsJson }
  'GET /v1/internal/isthmus/applied/history': { response: number }
  'PUT /v1/internal/isthmus/applied/history': { request: z.input<typeof HistoryReport>; response: boolean }
  'PUT /v1/internal/isthmus/applied/import': { request: ImportEdit; response: ShareResult }
  'PUT /v1/internal/isthmus/applied/shares': { request: z.input<typeof ShareBatch>; response: { index: number; result: ShareResult } }
  'DELETE /v1/internal/isthmus/applied/denial': { request: z.input<typeof DenialRemoval>; response: ShareResult }
}
