/** The flag `--accept` of `isthmus up`. */
import { hasReason } from '../../../api-client/errors.ts'
import { dialSteps, messageOf } from '../../../lib/errors.ts'
import { UserError } from '../../../lib/user-error.ts'
import { accept, readInvitation } from '../peering/invite.ts'
import { digest } from './installation.ts'
import type { Phases, Up } from './step.ts'
import { sudoAdvice } from './unit-environment.ts'

export async function invitationStep({ host, flags, context, fail }: Up<{ accept?: string; invitedAs?: string }>): Promise<Phases> {
  const onRefused = (error: unknown) => {
    const isUnreachable = dialSteps.some(step => hasReason(error, step))
    const advised = isUnreachable ? new UserError(messageOf(error) + sudoAdvice(context.env), 1, { cause: error }) : error
    return fail(advised, '--accept has no effect')
  }
  const invitation = flags.accept === undefined ? undefined : await readInvitation(flags.accept, context).catch(onRefused)
  if (!invitation) return {}
  const acceptOnce = async () => {
    const id = digest(invitation.peeringToken)
    if (host.settings.accepted.includes(id)) return {}
    const [result, ...advice] = (
      await accept({ client: host.client(), context, sameAgent: '' }, invitation, { invitedAs: flags.invitedAs })
    ).split('\n')
    host.settings.accepted.push(id)
    host.save()
    // With a file, the advised `share` and `import` are not needed.
    return { lines: [result!], next: host.settings.apply ? 'Next: isthmus status' : advice.join('\n') }
  }
  return { needsServer: true, verify: () => acceptOnce().catch(onRefused) }
}
