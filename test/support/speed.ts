// Latency targets. Only `npm run bench:targets` enforces them, on an idle machine. Other runs wait for the same events, however long they take.
import type { Test } from 'tap'
import { patienceMs } from './until.ts'

export const isTimed = process.env['ISTHMUS_TIMED'] === '1'

/** The timeout of a wait that has a latency target. */
export function targetMs(ms: number): number {
  return isTimed ? ms : Math.max(ms, patienceMs)
}

export function checkSpeed(t: Test, what: string, tookMs: number, limitMs: number): void {
  const report = `${what}: ${Math.round(tookMs)} ms, target ${limitMs} ms`
  if (isTimed) t.ok(tookMs <= limitMs, report)
  else t.comment(report)
}
