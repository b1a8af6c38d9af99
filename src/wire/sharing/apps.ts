/** The bodies of the operations on shared apps and imported ports. On the wire, request fields are in upper camel case. */
import * as z from 'zod'
import { withMeta } from '../../lib/shape.ts'
import { Previewed, ShareRequest, type ShareResult } from './shares.ts'

export const appsPath = '/v1/isthmus/apps'
export const portsPath = '/v1/isthmus/ports'

const name = z.string().max(256).default('')
const names = z.array(z.string().min(1).max(256)).max(50).default([])
const dryRun = z.boolean().optional()

export const maxCaBytes = 64 * 1024

/** The body of a PUT to `appsPath`. The response is a `ShareResult`. */
export const AppRequest = ShareRequest.omit({ services: true, resume: true }).extend({
  name,
  url: withMeta(z.string().default(''), { wire: 'URL' }),
  /** The CAs or pinned certificates of an `https://` app, in PEM. If omitted, they stay while its host stays. Empty selects the host's CAs. */
  ca: withMeta(z.string().max(maxCaBytes).optional(), { wire: 'CA' }),
  /** The name that an `https://` app's certificate must list. It is kept like `ca`. Empty selects the host of the URL. */
  serverName: z.string().max(253).optional(),
  sourceAddress: z.string().optional(),
  /** Shares the app even if nothing listens at its address yet. */
  mayBeDown: z.boolean().optional(),
})
export type AppRequest = z.infer<typeof AppRequest>

/** The body of a DELETE at `appsPath`. */
export const AppRemoval = z.object({ name, dryRun })
export type AppRemoval = z.infer<typeof AppRemoval>

/** The body of a PUT to `portsPath`. */
export const PortRequest = z.object({
  service: name,
  peer: name,
  /** `PORT` or `ADDRESS:PORT`. The port may be `auto`. */
  listen: name,
  /** Further local services that may call. Naming any also accepts that a first import cuts off the others. */
  callers: names,
  hosts: names,
  /** Origins of web pages that may use the port, besides the present ones. An empty list removes all, also those of the import. */
  allowedOrigins: z.array(z.string().max(300)).max(50).optional(),
  /** Limits an empty `allowedOrigins` to the port's own list. */
  keepsImportedOrigins: z.boolean().optional(),
  previewed: Previewed.optional(),
  dryRun,
})
export type PortRequest = z.infer<typeof PortRequest>

/** The body of a DELETE at `portsPath`. Empty `services` means all ports that lead to the peer. */
export const PortRemoval = z.object({ peer: name, services: names, previewed: Previewed.optional(), dryRun })

export interface PortResult extends Pick<ShareResult, 'Diff' | 'Changes' | 'Warnings' | 'Access'> {
  /** After a PUT: a line that says where the port leads. */
  Port?: string
  /** After a PUT: the port's address for a browser, if the service speaks HTTP. */
  URL?: string | undefined
  /** After a DELETE: the services whose ports were closed. */
  Closed?: string[]
}

export interface AppRow {
  Name: string
  Node: string
  URL: string
  IsShared: boolean
}
