/** The question that the posting server asks the leader, and its answer. They are the same server unless the leader has no webhook. */
import * as z from 'zod'
import { Problem } from '../../mesh/diagnostics/traffic-summary.ts'

export const HookFailure = z.object({ hook: z.enum(['notify', 'heartbeat']), cause: z.string() })
export type HookFailure = z.infer<typeof HookFailure>
export type Hook = HookFailure['hook']

/** The fields that identify a problem. */
export const Subject = Problem.pick({ kind: true, service: true, peer: true, source: true, destination: true })
export type Subject = z.infer<typeof Subject>

/**
 * - `open`: the problem is listed, perhaps only as the consequence of another.
 * - `unproven`: it is not listed, but no call or report shows that it has ended.
 * - `unknown`: there has been no call for a long time.
 */
const ProblemState = z.enum(['open', 'ended', 'unproven', 'unknown'])
export type ProblemState = z.infer<typeof ProblemState>

export const OpenProblems = z.object({ open: z.array(Subject) })

export const ProblemReading = z.object({
  /** The problems to post, each with fingerprints of its present causes. */
  problems: z.array(z.object({ problem: Problem, causes: z.array(z.string()) })),
  /** The state of each of the `OpenProblems`. */
  states: z.array(ProblemState),
  /** False while proxies have yet to report. */
  isComplete: z.boolean(),
  /** Why problems would not be posted now. */
  obstacle: z.string().optional(),
})
export type ProblemReading = z.infer<typeof ProblemReading>
