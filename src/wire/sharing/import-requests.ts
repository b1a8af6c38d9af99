/** The bodies of PUT and DELETE /v1/isthmus/imports. On the wire, request fields are in upper camel case. */
import * as z from 'zod'
import type { ImportedCall } from '../../mesh/access/unimport.ts'
import { Previewed, type ShareResult } from './shares.ts'

const names = z.array(z.string().min(1).max(512)).max(1000)

const shared = {
  /** As `SERVICE@PEER`. The service may end in `*`, and the peer `*` stands for all peers without imports of their own. */
  services: names.default([]),
  callers: names.min(1).optional(),
  hosts: names.min(1).optional(),
  dryRun: z.boolean().optional(),
  /** Only for the services of one peer, because each peer has its own transaction. */
  previewed: Previewed.optional(),
}

export const ImportRequest = z.object({
  ...shared,
  /** Origins of web pages to admit, besides the present ones. An empty list removes all. */
  allowedOrigins: names.optional(),
  /** With `SERVICE@*`, imports from every peer. With `SERVICE@PEER` alone, ends that peer's exception. */
  allPeers: z.boolean().optional(),
})

/** It names either `services` or `peers`. Without `callers` and `hosts`, all callers are withdrawn. */
export const UnimportRequest = z.object({ ...shared, peers: names.default([]) })

export interface ImportResult extends Pick<ShareResult, 'Diff' | 'Changes' | 'Warnings' | 'Access'> {
  /** After a dry run: the changed config entries as they would be stored. */
  Entries?: unknown[] | undefined
  /** After a DELETE: the named calls that a wider import still allows. */
  StillAllowed?: ImportedCall[]
}
