/** Previews an operation of the agent, and saves it only if it still has the previewed effect. */
import type { ShareResult } from '../../wire/sharing/shares.ts'

type Result = Pick<ShareResult, 'Diff' | 'Changes' | 'ExpiresAt' | 'Peerings'>

/** `send` adds the given fields to the operation's request. */
export async function dryRun<R extends Result>(send: (fields: object) => Promise<R>) {
  const planned = await send({ DryRun: true })
  const { Diff, Changes, ExpiresAt, Peerings } = planned
  const save = () => send({ Previewed: { Changes: Changes.map(({ Kind }, at) => ({ Kind, Line: Diff[at] })), ExpiresAt, Peerings } })
  return { planned, save }
}
