/**
 * The record of what the files of `isthmus apply` have listed on a host. An item that is in the record but not open counts as revoked,
 * unless its history (history.ts) shows a withdrawal.
 */
import * as z from 'zod'
import { Quota } from '../config/quotas.ts'
import { nameKey } from '../names/service-name.ts'

export const appliedPath = '/v1/internal/isthmus/applied'

const names = z.array(z.string())
/** The absolute path of the file that lists an item. Records of format 8 lack it. */
const file = z.string().optional()

/** The requests that a share allows. Empty lists allow all. */
export const RequestTerms = z.object({ paths: names, methods: names, except: names.optional(), limits: Quota })
export type RequestTerms = z.infer<typeof RequestTerms>

export const AppliedShare = z.object({
  file,
  /** The terms as flags of `isthmus share`, for advice. */
  flags: z.string(),
  /** Absent until the share is stored. */
  terms: RequestTerms.optional(),
  /** The `for` with which the expiry was set. */
  ttl: z.string().optional(),
  members: names.optional(),
  /** The terms as text, in a record of format 8. */
  stored: z.string().optional(),
})
export type AppliedShare = z.infer<typeof AppliedShare>

/** With `listen`, the caller `host` is implied, and the origins are those of the port. */
export const ImportTerms = z.object({
  listen: z.string().optional(),
  callers: names,
  hosts: names,
  origins: names,
  isForAllPeers: z.boolean().optional(),
})
export type ImportTerms = z.infer<typeof ImportTerms>

export const Applied = z.looseObject({
  /** The applied file or directory. */
  file: z.string().default(''),
  /** By app: the digest of its settings, and the optional keys that the file has set. */
  apps: z.record(z.string(), z.object({ file, digest: z.string(), keys: names })).default({}),
  /** By app: its listed address, also as flags of `isthmus share`. It is not applied while all shares of the app have ended. */
  addresses: z.record(z.string(), z.object({ url: z.string(), flags: z.string() })).default({}),
  /** By `shareKey`. */
  shares: z.record(z.string(), AppliedShare).default({}),
  /** By `SERVICE@PEER`, for the imports that have a port: the flags of `isthmus import`. */
  ports: z.record(z.string(), z.string()).default({}),
  /** By `SERVICE@PEER`. A port in a record of format 8 has no entry here. */
  imports: z.record(z.string(), z.object({ file, flags: z.string(), terms: ImportTerms })).default({}),
  /** Format 9: the items that have left a directory while they were closed or had an expiry. The next run moves them into histories. */
  departed: z
    .record(z.string(), z.object({ isClosed: z.boolean(), ttl: z.string().optional(), expiresAt: z.string().optional() }))
    .default({}),
  /** The keys of the items that this host has withdrawn while another one lists them. */
  listedElsewhere: names.optional(),
  /** Set once the closed items of a record of format 9 have histories. */
  isCarriedOver: z.boolean().optional(),
  /** The items that were copied from the records of removed hosts, each as `INDEX KEY`. */
  inherited: names.optional(),
  failures: names.default([]),
  /** The items that wait for a partner, or for an app's name to resolve. */
  waiting: names.default([]),
  /** The files and subfolders that seem to be meant for the directory, but are not read. */
  skipped: names.optional(),
  leaseEndMs: z.number().default(0),
  /** Set if the host's runs write the record every few seconds, so that a crashed one is detected before its lease ends. */
  hasHeartbeat: z.boolean().optional(),
})
export type Applied = z.infer<typeof Applied>

/** A write succeeds only if `index` is that of the stored record, or 0 while there is none. */
export const AppliedEntry = z.object({ node: z.string().min(1).max(256), applied: Applied, index: z.int().min(0) })
export type AppliedEntry = z.infer<typeof AppliedEntry> & {
  /** Set by the agent if the node has left the catalog. */
  isRemoved?: boolean
}

/** `caller` is `SERVICE@PEER`. */
export const shareKey = (app: string, caller: string) => `${nameKey(app)} ${caller}`

export function partsOfShareKey(key: string): { app: string; caller: string; callerName: string; peer: string } {
  const [app = '', caller = ''] = key.split(' ')
  return { app, caller, callerName: serviceOf(caller), peer: peerOf(caller) }
}

/** Return the parts of a caller or of an import, both of which are `SERVICE@PEER`. */
export const peerOf = (name: string) => name.split('@')[1]!
export const serviceOf = (name: string) => name.split('@')[0]!

/** Returns the `SERVICE@PEER` of all recorded imports. */
export const importTargets = ({ ports, imports }: Applied) => Object.keys({ ...ports, ...imports })

/** `key` is a `shareKey`, or the `SERVICE@PEER` of an import. */
export const listsItem = ({ shares, ports, imports }: Applied, key: string) => key in shares || key in ports || key in imports
