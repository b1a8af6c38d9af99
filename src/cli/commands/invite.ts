/** `isthmus invite` and `isthmus accept`: peer two clusters with an invitation (wire/invitation.ts). */
import type { Command } from 'commander'
import { apiPath } from '../../api-client/api-path.ts'
import type { AgentClient } from '../../api-client/client.ts'
import { doing, hasReason, responseOf, statusOf } from '../../api-client/errors.ts'
import { messageOf, dialSteps } from '../../lib/errors.ts'
import { UserError } from '../../lib/user-error.ts'
import { decodeInvitation, invitationsPath, type Invitation, type InviteResult } from '../../wire/invitation.ts'
import { sharesPath, type ShareRow, shareStateOf } from '../../wire/shares.ts'
import { agentCommand, durationText, readTextValue, say } from '../command.ts'
import type { CliContext } from '../context.ts'
import { isMissing, printNotes } from '../known-names.ts'
import { poll } from '../poll.ts'
import { readImports } from './import-list.ts'

interface AcceptFlags {
  name?: string
  renew?: boolean
}

export function registerInvite(program: Command, context: CliContext): void {
  agentCommand<{ for?: string; renew?: boolean }>(program, 'invite', 'Create an invitation for a partner', context, async call => {
    const name = call.args[0]!
    const body = { PeerName: name, TTL: call.flags.for, Renew: call.flags.renew }
    const made = await doing(`inviting ${name}`, call.client.json<InviteResult>('POST', invitationsPath, { body }))
    const use = `  isthmus up --name ${name} --accept FILE\nWhere isthmus runs already:\n  isthmus accept FILE`
    say(
      context,
      `This invitation is a secret. It works once, until ${made.ExpiresAt}.\nSave it as a file, and run:\n${use}\n${made.Invitation}`,
    )
    printNotes(context, made.Warnings)
    context.stderr.write(
      `Send the invitation to ${name} over a private channel. It works once, until ${made.ExpiresAt}.\nNext: ${shareStep(name)}${call.sameAgent}\n`,
    )
  })
    .argument('<name>', 'your name for the partner')
    .option('--for <duration>', 'how long the partner can accept it; default: 7d', durationText)
    .option('--renew', 'invite a present or former partner again; whoever accepts gets its shares')

  agentCommand<AcceptFlags>(program, 'accept', "Accept a partner's invitation", context, async ({ client, args, flags }) =>
    say(context, await accept(client, await readInvitation(args[0]!, context), flags)),
  )
    .argument('<file>', 'the invitation, or - for standard input')
    .option('--name <name>', 'your name for the partner; default: the name in the invitation')
    .option('--renew', 'let the inviter replace the present or former partner of that name, and get its shares')
}

export async function readInvitation(file: string, context: CliContext): Promise<Invitation> {
  return decodeInvitation(await readTextValue(file === '-' ? file : file.replace(/^@?/, '@'), 'the invitation', context))
}

/** Establishes the peering, and returns the text to print. A failure leaves no new peering behind. */
export async function accept(
  client: AgentClient,
  invitation: Invitation,
  { name = invitation.inviter, renew }: AcceptFlags,
): Promise<string> {
  const list = () => client.json<{ Name: string; State: string; PeerID?: string }[]>('GET', '/v1/peerings')
  const peerings = await doing('listing peerings', list())
  const same = peerings.find(each => each.PeerID === invitation.token.peerId && each.State === 'ACTIVE')
  if (same && !(renew && same.Name === name))
    return `Already connected to ${same.Name}, so nothing was changed. To use a newer invitation: isthmus accept FILE --renew`
  const isKnown = peerings.some(each => each.Name === name)
  if (!renew && (isKnown || (await hasAccess(client, name))))
    throw new UserError(
      `The name ${name} ${isKnown ? 'belongs to a peer' : 'has shares or imports'} here, and anyone can put a name into an invitation.\n` +
        'For a new partner: isthmus accept FILE --name OTHER_NAME\n' +
        `If you are sure that it comes from the same partner: isthmus accept FILE --name ${name} --renew`,
    )
  const path = apiPath`/v1/peering/${name}`
  try {
    await client.call('POST', '/v1/peering/establish', { body: { PeerName: name, PeeringToken: invitation.peeringToken } })
  } catch (error) {
    if (!isKnown && !(await isMissing(client, path))) await client.call('DELETE', path).then(() => poll(() => isMissing(client, path)))
    throw new UserError(explain(error, invitation), 1, { cause: error })
  }
  if (!(await poll(async () => (await list()).some(each => each.Name === name && each.State === 'ACTIVE'))))
    return `The invitation is accepted, but ${name} is not connected yet. To find the cause: isthmus check`
  return `Connected to ${name}.\nNext: isthmus import SERVICE@${name} --listen PORT\n  or: ${shareStep(name)}`
}

function shareStep(peer: string): string {
  return `isthmus share SERVICE --app http://localhost:PORT --with ${peer}`
}

async function hasAccess(client: AgentClient, peer: string): Promise<boolean> {
  const shares = await doing('listing shares', client.json<ShareRow[]>('GET', sharesPath))
  const isImported = (await readImports(client)).some(row => row.Peer === peer && row.Caller !== '')
  return isImported || shares.some(row => row.Peer === peer && shareStateOf(row) !== 'denied')
}

function explain(error: unknown, { inviter, expiresAt }: Invitation): string {
  if (hasReason(error, 'peering-token-refused')) {
    const cause = Date.parse(expiresAt) <= Date.now() ? `expired at ${expiresAt}` : 'has been used already, or was replaced or withdrawn'
    return `The invitation ${cause}. Ask ${inviter} for a new one.`
  }
  const { detail, body = messageOf(error) } = responseOf(error) ?? {}
  if (!dialSteps.some(step => hasReason(error, step)))
    return `Error accepting the invitation: ${statusOf(error) === 403 ? messageOf(error) : body}`
  const ifWrong = ` If the address is wrong, ${inviter} corrects it with "isthmus up --public HOST:PORT", and invites you again.`
  return `Cannot reach ${inviter} at ${detail}\nThen repeat this command.${hasReason(error, 'egress-proxy') || hasReason(error, 'clock') ? '' : ifWrong}`
}
