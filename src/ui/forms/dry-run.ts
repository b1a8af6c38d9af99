/** Previews an operation of the agent, and saves it only if it still has the previewed effect. */
import type { ShareResult } from '../../wire/sharing/shares.ts'

type Result = Pick<ShareResult, 'Diff' | 'Changes' | 'ExpiresAt'>

/** `send` adds the given fields to the operation's request. */
export async function dryRun<R extends Result>(method: 'PUT' | 'DELETE', send: (fields: object) => Promise<R>) {
  const planned = await send({ DryRun: true })
  const { Diff, Changes, ExpiresAt } = planned
  const save = async () => {
    if (method === 'PUT') return send({ Previewed: { Changes: Changes.map(({ Kind }, at) => ({ Kind, Line: Diff[at] })), ExpiresAt } })
    // The agent refuses no revocation, so the form compares it. A change between these two requests can only make it end more access.
    if ((await send({ DryRun: true })).Diff.join('\n') !== Diff.join('\n'))
      throw new Error(
        'Nothing was removed, because the effect of this change is no longer that of its preview. Close this form and open it again.',
      )
    return send({})
  }
  return { planned, save }
}
