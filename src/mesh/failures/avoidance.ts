/** The reasons for which a target is a last resort (balance/last-resort.ts). */
export const lastResortCauses = {
  drained: 'it is drained',
  stopping: 'its last gateway or instance is stopping',
  'lacks-subset': 'it lacks the subset',
  denies: 'its intentions deny the caller',
} as const

export type LastResortCause = keyof typeof lastResortCauses

/** The reasons for which a proxy ejects an instance or leaves a target, in the words of logs and problems. */
export const avoidanceCauses = {
  unreachable: 'no connection can be opened',
  'app-unreached': 'a sidecar there cannot reach its app',
  responses: 'consecutive requests got a server error or no response',
  errors: 'too many calls ended in 502, 503, 504, UNAVAILABLE or a reset',
  unanswered: 'it has stopped answering',
  unavailable: 'it has no healthy instance, or cannot be reached',
  ...lastResortCauses,
  returning: 'its drain has ended, and the calls return gradually',
} as const

export type AvoidanceCause = keyof typeof avoidanceCauses

/** Returns the cause and the next trial in words. The cause may be one of a later release. */
export function avoidanceText(cause: string, nextTrialSeconds: number | undefined): string {
  const text = Object.hasOwn(avoidanceCauses, cause) ? avoidanceCauses[cause as AvoidanceCause] : cause
  if (nextTrialSeconds === undefined) return text
  return `${text}; ${nextTrialSeconds > 0 ? `next trial in ${nextTrialSeconds}s` : 'the next call is a trial'}`
}
