/** The requests of `isthmus apply`. The command parses the files, so that they are read with its user's permissions. */
import * as z from 'zod'
import { visible } from '../../lib/text/escaped-text.ts'
import { AppliedEntry, ImportTerms, RequestTerms, appliedPath } from '../../mesh/apply/applied-files.ts'
import { ReportedEvent } from '../../mesh/apply/history.ts'
import { maxShareNames } from './shares.ts'

export const applyPath = '/v1/internal/isthmus/apply'
export const openItemsPath = `${appliedPath}/open` as const
export const importEditPath = `${appliedPath}/import` as const
export const historyPath = `${appliedPath}/history` as const
export const denialPath = `${appliedPath}/denial` as const
export const shareBatchPath = `${appliedPath}/shares` as const

const names = z.array(z.string())
const optionalText = z.string().optional()
const target = z.string().regex(/^[^@\s]+@[^@\s]+$/)
const item = {
  line: z.int(),
  /** The item's keys as flags of `isthmus share` or `isthmus import`, for advice. */
  flags: z.string(),
}

export const ListedShare = z.object({ ...item, caller: target, terms: RequestTerms, ttl: optionalText, members: names })
export type ListedShare = z.infer<typeof ListedShare>

/** The fields of an `AppRequest` that apply to all callers. Without `URL`, the app is a service that is registered in another way. */
export const AppSettings = z.object({
  URL: optionalText,
  CA: z.string(),
  ServerName: optionalText,
  HostHeader: optionalText,
  SourceAddress: optionalText,
  ForwardCerts: z.boolean().optional(),
})
export type AppSettings = z.infer<typeof AppSettings>

export const ListedApp = z.object({
  ...item,
  name: z.string().regex(/^[\w.-]+$/),
  /** Absent if the file lists only shares of the app. */
  settings: AppSettings.optional(),
  shares: z.array(ListedShare),
  warning: optionalText,
})
export type ListedApp = z.infer<typeof ListedApp>

export const ListedImport = z.object({ ...item, target, terms: ImportTerms })
export type ListedImport = z.infer<typeof ListedImport>

export const ListedFile = z.object({
  path: z.string(),
  /** Set if the file cannot be read or is invalid. It then has no items. */
  error: optionalText,
  apps: z.array(ListedApp),
  imports: z.array(ListedImport),
})
export type ListedFile = z.infer<typeof ListedFile>

/** The content of a file or a directory. With `error`, it is unknown as a whole, and nothing may change. */
export const Listing = z.object({
  path: z.string(),
  error: optionalText,
  files: z.array(ListedFile),
  /** The paths of the files and subfolders that seem to be meant for the directory, but are not read. */
  skipped: names.optional(),
})
export type Listing = z.infer<typeof Listing>

/** Describes one of the `skipped` paths. */
export const skippedWarning = (path: string) => ({
  text: `${visible(path)} is not read, so its items are not applied, or are withdrawn.`,
  advice: 'Only *.yaml and *.yml files directly in the directory are read. Rename or move it; to ignore it, begin its name with a dot.',
})

/** The body of a PUT to `applyPath`. Without a listing, only the failures of the last run are cleared. */
export const ApplyRequest = z.object({ listing: Listing.optional(), isDryRun: z.boolean().optional() })
export type ApplyRequest = z.infer<typeof ApplyRequest>

export interface ApplyResult {
  Diff: string[]
  Warnings: string[]
  Failures: string[]
  Waiting: string[]
}

/** The body of a PUT to `importEditPath`. It has either `remove` or `add`. `origins` replaces the import's list. */
export const ImportEdit = z.object({
  target,
  isForAllPeers: z.boolean().optional(),
  remove: z.object({ callers: names, hosts: names }).optional(),
  add: z.object({ callers: names, hosts: names }).optional(),
  origins: names.optional(),
  dryRun: z.boolean().optional(),
})
export type ImportEdit = z.infer<typeof ImportEdit>

/** The body of a PUT to `historyPath`. */
export const HistoryReport = z.object({ events: z.array(ReportedEvent) })

/** The body of a PUT to `shareBatchPath`, which stores the record of a host and opens shares in one transaction. */
export const ShareBatch = z.object({
  record: AppliedEntry,
  /** The body of a PUT to `sharesPath`. */
  request: z.record(z.string(), z.unknown()),
  /** The file that lists each share of the request, for the audit log. */
  files: z.array(z.object({ service: z.string(), caller: z.string(), file: z.string() })).max(maxShareNames),
})

/** The body of a DELETE at `denialPath`. */
export const DenialRemoval = z.object({ service: z.string(), caller: target, dryRun: z.boolean().optional() })
