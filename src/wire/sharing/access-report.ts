/**
 * The report in the response to a request that revokes or restores access: which proxies enforce the change, and which access remains open
 * or was granted again.
 */
import * as z from 'zod'
import { type Advice, adviceFields, advised, isthmus } from '../../lib/text/advice.ts'

/** Response header with the report as JSON, for endpoints whose body must match Consul's. */
export const accessHeader = 'X-Isthmus-Access'

const Words = z.array(z.string())
/** `Command` has the words of the command with which the item ends, and `Commands` those of its others (lib/text/advice.ts). */
const Item = z.object({ Text: z.string(), Advice: z.string(), Command: Words.optional(), Commands: z.array(Words).optional() })

export const AccessReport = z.object({
  /** False if calls that the change forbids may still succeed. The value is final only if no proxy is unconfirmed. */
  IsEnforced: z.boolean(),
  /** The number of proxies that have applied the change. */
  Confirmed: z.number(),
  Unconfirmed: z.array(Item),
  /** Access that remains open. Each `Advice` ends with the command that revokes it. */
  Open: z.array(Item),
  /** The calls that the change refuses, and (below) those that it allows to partners. Each is absent if there are none. */
  Refused: z.array(Item).optional(),
  Allowed: z.array(Item).optional(),
  /** Warnings about shares that the change affects, and about the report's own gaps. */
  Notes: z.array(Item).optional(),
  /** The number of items that were left out to fit the size limit. */
  Omitted: z.number(),
})
export type AccessReport = z.infer<typeof AccessReport>

/** Size limit of the header. By default, nginx buffers only 4 KiB for all response headers. */
const maxHeaderLength = 3000

/**
 * Shortens a report by keeping the first items of each list, up to `length` characters in total. While a later list has items, a
 * list gets at most two thirds of the remaining length.
 */
export function shortened(report: AccessReport, length: number): AccessReport {
  const short: AccessReport = {
    IsEnforced: report.IsEnforced,
    Confirmed: report.Confirmed,
    Unconfirmed: [],
    Open: [],
    Omitted: report.Omitted,
  }
  const lists = (['Unconfirmed', 'Open', 'Allowed', 'Notes', 'Refused'] as const).filter(name => report[name]?.length)
  for (const name of lists) {
    let room = name === lists.at(-1) ? length : (length * 2) / 3
    const fitting = report[name]!.filter(each => room >= 0 && (room -= asciiJson(each).length + 1) >= 0)
    short[name] = fitting
    short.Omitted += report[name]!.length - fitting.length
    length -= asciiJson(fitting).length
  }
  return short
}

export function accessHeaders(report: AccessReport): Record<string, string> {
  return accessLines(report).length === 0 ? {} : { [accessHeader]: asciiJson(shortened(report, maxHeaderLength)) }
}

export function readAccessHeader(text: string): AccessReport | undefined {
  try {
    return AccessReport.parse(JSON.parse(text))
  } catch {
    return undefined
  }
}

/** Formats the report for a person. Returns no lines if no proxy is affected and no access is open. */
export function reportLines(report: AccessReport, openLabel = 'Still open', when = 'Now'): Advice[] {
  const { Confirmed, Unconfirmed, Open, Refused, Allowed, Notes, Omitted } = report
  const lines = (label: string, items: AccessReport['Open'] = []) =>
    items.map(({ Text, ...item }) => ({ ...item, Advice: `${label}: ${Text} ${item.Advice}`.trim() }))
  return [
    ...(Confirmed > 0 ? [{ Advice: `Confirmed by ${Confirmed} ${Confirmed === 1 ? 'proxy' : 'proxies'}.` }] : []),
    ...lines('Not confirmed', Unconfirmed),
    ...lines(`${when} allowed`, Allowed),
    ...lines(`${when} refused`, Refused),
    ...lines(openLabel, Open),
    ...lines('Warning', Notes),
    ...(Omitted > 0
      ? [adviceFields(advised`And ${String(Omitted)} more; see isthmus check, ${isthmus`share`} and isthmus intention list.`)]
      : []),
  ]
}

export function accessLines(report: AccessReport): string[] {
  return reportLines(report).map(each => each.Advice)
}

function asciiJson(value: object): string {
  return JSON.stringify(value).replaceAll(/[^ -~]/g, each => `\\u${each.charCodeAt(0).toString(16).padStart(4, '0')}`)
}

/** POST EvictRequest -> Removal. */
export const evictPath = '/v1/isthmus/evict'
/** `name` is a node, the accessor of an ACL token, or the id of a join token. */
export const EvictRequest = z.object({ name: z.string().min(1).max(256), dryRun: z.boolean().optional() })

/** POST OffboardRequest -> Removal. */
export const offboardPath = '/v1/isthmus/offboard'
export const OffboardRequest = z.object({ peer: z.string().min(1).max(256), dryRun: z.boolean().optional() })

export interface Removal {
  /** Descriptions of what was removed, such as `token ID (service api)`. */
  Removed: string[]
  /** Names the files of `isthmus apply` that still list a removed item. */
  Warnings?: string[] | undefined
  /** Absent after a dry run. */
  Access?: AccessReport | undefined
}

/** The response to PUT /v1/snapshot?format=json. Without that parameter, the response is the lines as text. */
export interface RestoreReport {
  Lines: string[]
  /** Says where the replaced state was saved, or why it was not. */
  Replaced?: string | undefined
  /** The words of the commands in `Lines` and `Replaced` (lib/text/advice.ts). */
  Commands?: string[][] | undefined
}
