/** The IPC messages between the supervisor of `isthmus up --foreground` and the child that runs the steps of `up`. Both are of one release. */
import type { Role } from './host-directory.ts'

/** Set in the environment of that child. */
export const stepsVariable = 'ISTHMUS_UP_STEPS'

/** Each is named after the method of `Runner` that it calls. The child sends one at a time, and `claim` first. */
export type StepsRequest =
  | { action: 'claim'; directory: string }
  | { action: 'restart' | 'beginHotRestart'; role: Role }
  | { action: 'keepNames'; isWanted: boolean }
  | { action: 'stop' }

export interface StepsReply {
  running: Role[]
  error?: string
}
