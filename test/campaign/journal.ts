/** The event log, the counters and the violations of the campaign in this process. Times are wall-clock ms, because shares expire by that clock. */
import { appendFileSync, mkdtempSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'

/** Holds the file `events`, the log of each process, and the data of both sites. */
export const directory = mkdtempSync(join(tmpdir(), 'isthmus-campaign-'))
export const counts: Record<string, number> = {}
/** Descriptions by kind. */
export const violations: Record<string, string[]> = {}

export function timeText(ms: number): string {
  return new Date(ms).toISOString().slice(11, -1)
}

export function note(text: string): void {
  appendFileSync(join(directory, 'events'), `${timeText(Date.now())} ${text}\n`)
}

export function count(name: string): void {
  counts[name] = (counts[name] ?? 0) + 1
}

export function violation(kind: string, text: string): void {
  ;(violations[kind] ??= []).push(text)
  note(`VIOLATION ${kind}: ${text}`)
}
