/** `isthmus invite` and `isthmus accept`: peer two clusters with an invitation (wire/sharing/invitation.ts). */
import type { Command } from 'commander'
import { withCommands } from '../../../lib/text/advice.ts'
import { withFlags } from '../../with-flags.ts'
import { apiPath } from '../../../api-client/api-path.ts'
import type { AgentClient } from '../../../api-client/client.ts'
import { doing, hasReason, responseOf, statusOf } from '../../../api-client/errors.ts'
import { messageOf, dialSteps } from '../../../lib/errors.ts'
import { readSmallFile, readStdin } from '../../../lib/host/user-input.ts'
import { visible } from '../../../lib/text/escaped-text.ts'
import { decodeText } from '../../../lib/text/text-file.ts'
import { tokenRefusalText } from '../../../mesh/peering/token-refusal.ts'
import { UserError } from '../../../lib/user-error.ts'
import { isKubernetesBuild } from '../../../lib/version.ts'
import { decodeInvitation, invitationsPath, type Invitation } from '../../../wire/sharing/invitation.ts'
import { keyIdsOfBundle } from '../../../wire/peering/peer-keys.ts'
import { sharesPath } from '../../../wire/sharing/shares.ts'
import { type PartnerStatus, type Status, statusPath } from '../../../wire/views/status.ts'
import { printAccess, printWarnings } from '../../access-report.ts'
import { type AgentCall, agentCommand, durationText, say } from '../../command.ts'
import type { CliContext } from '../../context.ts'
import { runWithPort, servesAppsAndPorts } from '../../host-operation.ts'
import { isMissing, printNotes } from '../../known-names.ts'
import { poll } from '../../poll.ts'
import { readImports } from '../sharing/import-list.ts'

interface AcceptFlags {
  name?: string
  renew?: boolean
  invitedAs?: string | undefined
}

type Connection = Pick<AgentCall, 'client' | 'sameAgent'>

export const invitedAsFlag = ['--invited-as <name>', 'confirm that an invitation for this other name is meant for this cluster'] as const

export function registerInvite(program: Command, context: CliContext): void {
  agentCommand<{ for?: string; renew?: boolean; newKeys?: boolean }>(
    program,
    'invite',
    'Create an invitation for a partner',
    context,
    async call => {
      const name = call.args[0]!
      const body = { PeerName: name, TTL: call.flags.for, Renew: call.flags.renew, NewKeys: call.flags.newKeys }
      const made = await doing(`inviting ${name}`, call.client.json('POST', invitationsPath, { body }))
      if (body.NewKeys && !made.RefusesKeys) throw new UserError('The agent has not refused the former keys. Upgrade it.')
      const isAgain = body.Renew || made.Access !== undefined
      const replace = '  isthmus replace-keys\n'
      const steps = `${made.Access ? replace : ''}  isthmus accept FILE${isAgain ? ' --renew' : ''}`
      const up = `  isthmus up --name ${name} --accept FILE`
      const use = isAgain ? `${steps}\nOn a new host, run instead:\n${up}` : `${up}\nWhere isthmus runs already:\n${steps}`
      say(
        context,
        `This invitation is a secret. It works once, until ${made.ExpiresAt}.\nSave it as a file, and run:\n${use}\n${firewallText(made.Invitation)}\n${made.Invitation}`,
      )
      printNotes(
        context,
        made.Warnings.map(each => withFlags(withCommands(each, made.Commands), call)),
      )
      const next = isAgain ? `isthmus status ${name}${call.sameAgent}` : await shareStep(call, name, made.Version)
      context.stderr.write(
        `Send the invitation to ${name} over a private channel. It works once, until ${made.ExpiresAt}.\n${isAgain ? 'Its first lines have the commands for a host that runs already.\n' : ''}Next: ${next}\n`,
      )
      if (made.Access) printAccess(call, [made.Access])
      if (made.Access?.IsEnforced === false) throw new UserError('A proxy named above may still accept the former keys. Stop that proxy.')
    },
  )
    .argument('<name>', 'your name for the partner')
    .option('--for <duration>', 'how long the partner can accept it; default: 7d', durationText)
    .option('--renew', 'invite a present or former partner again; whoever accepts gets its shares')
    .option('--new-keys', 'like --renew, but cut the partner off now, and refuse its keys for good; use it if its host was copied')

  agentCommand<AcceptFlags>(program, 'accept', "Accept a partner's invitation", context, async call =>
    say(context, await accept(call, await readInvitation(call.args[0]!, context), call.flags)),
  )
    .argument('<file>', 'the invitation, or - for standard input')
    .option('--name <name>', 'your name for the partner; default: the name in the invitation')
    .option('--renew', 'let the inviter replace the present or former partner of that name, and get its shares')
    .option(...invitedAsFlag)
}

function firewallText(invitation: string): string {
  const { serverAddresses, serverName } = decodeInvitation(invitation).token
  return [
    'Your firewall or proxy must allow outgoing TLS, without inspecting it,',
    `  to ${serverAddresses.join(', ')}`,
    `  with server names (SNI) that end in .${serverName.split('.').slice(-2).join('.')}`,
  ].join('\n')
}

export async function readInvitation(file: string, context: CliContext): Promise<Invitation> {
  const bytes = file === '-' ? await readStdin(context) : readSmallFile(file.replace(/^@/, ''))
  return decodeInvitation(decodeText(bytes, 'the invitation'))
}

/** Establishes the peering, and returns the text to print. A failure leaves no new peering behind. */
export async function accept(
  call: Pick<AgentCall, 'client' | 'context' | 'sameAgent'>,
  invitation: Invitation,
  { name = invitation.inviter, renew, invitedAs }: AcceptFlags,
): Promise<string> {
  const { client, sameAgent } = call
  const list = () => client.json('GET', '/v1/peerings')
  const peerings = await doing('listing peerings', list())
  const same = peerings.find(each => each.PeerID === invitation.token.peerId && each.State === 'ACTIVE')
  const renewed = renew ? peerings.find(each => each.Name === name) : undefined
  if (same && renewed && renewed.PeerServerName !== same.PeerServerName)
    throw new UserError(
      `The invitation comes from your peer ${same.Name}, which would replace ${name} and get its access. The invitation is still unused.\n` +
        `To renew ${same.Name}: isthmus accept FILE --name ${same.Name} --renew${sameAgent}`,
    )
  if (same && !renewed)
    return `Already connected to ${same.Name}, so nothing was changed. To use a newer invitation: isthmus accept FILE --renew${sameAgent}`
  if (await hasRefusedKeys(client, invitation))
    throw new UserError(
      `${name} refuses the keys of this host, because a copy may have them. The invitation is still unused.\n` +
        `If you are sure that it comes from that partner, replace the keys, and repeat this command: isthmus replace-keys${sameAgent}`,
    )
  const isKnown = peerings.some(each => each.Name === name)
  if (!renew && (isKnown || (await hasAccess(client, name))))
    throw new UserError(
      `The name ${name} ${isKnown ? 'belongs to a peer' : 'has shares or imports'} here, and anyone can put a name into an invitation.\n` +
        `For a new partner: isthmus accept FILE --name OTHER_NAME${sameAgent}\n` +
        `If you are sure that it comes from the same partner: isthmus accept FILE --name ${name} --renew${sameAgent}`,
    )
  const path = apiPath('/v1/peering/*', name)
  const body = { PeerName: name, PeeringToken: invitation.peeringToken, InvitedAs: invitedAs }
  const established = client.json('POST', '/v1/peering/establish', { body: { ...body, Inherit: renew } })
  const { Warnings, Commands, OtherName, IsHeld } = await established.catch(async (error: unknown) => {
    if (!isKnown && !(await isMissing(client, path))) await client.call('DELETE', path).then(() => poll(() => isMissing(client, path)))
    // The confirmation of that clean-up would read as a success.
    client.accessHeaders.length = 0
    throw new UserError(explain(error, invitation), 1, { cause: error })
  })
  printWarnings(call, Warnings, Commands)
  const status = `Next: isthmus status ${name}${sameAgent}`
  if (OtherName) return `The invitation is accepted, as a second name for ${OtherName}.\n${status}`
  const isActive = async () => (await list()).some(each => each.Name === name && each.State === 'ACTIVE')
  if (IsHeld || !(await poll(isActive))) return unconnectedText(call, name)
  const { own, partner, isConnected } = await demandAcceptedKeys(client, name)
  if (!isConnected) return unconnectedText(call, name)
  const connected = `Connected to ${name}.`
  if (renew && (await hasAccess(client, name).catch(() => false))) return `${connected}\n${status}`
  return `${connected}\nNext: ${await callStep(call, name, own)}\n  or: ${await shareStep(call, name, own, partner)}`
}

async function unconnectedText({ client, sameAgent }: Connection, name: string): Promise<string> {
  // The token may lack the permission.
  const status = await client.json('GET', statusPath).catch(() => undefined)
  const hold = status?.Partners.find(each => each.Name === name)?.Problems.find(each => each.Kind === 'peer-held')
  const cause = hold ? visible(hold.Text) : `To find the cause: isthmus check${sameAgent}`
  return `The invitation is accepted, but ${name} is not connected yet. ${cause}`
}

async function hasRefusedKeys(client: AgentClient, { refusedKeys }: Invitation): Promise<boolean> {
  if (refusedKeys.length === 0) return false
  const { TrustDomain, Roots } = await client.json('GET', '/v1/connect/ca/roots')
  const own = { trustDomain: TrustDomain, exportedPartition: client.partition ?? '', rootPems: Roots.map(each => each.RootCert) }
  return keyIdsOfBundle(own).some(id => refusedKeys.includes(id))
}

/**
 * A peering is ACTIVE even if one side refuses the other's keys, and then no call passes. Returns the versions of both sides, and whether
 * the peering is still connected: the inviter may hold it once it has seen the keys.
 */
async function demandAcceptedKeys(client: AgentClient, name: string) {
  let status: Status | undefined
  let partner: PartnerStatus | undefined
  const refusal = () => partner?.Problems.find(each => each.Kind === 'trust-refused')
  await poll(async () => {
    // The token may lack the permission.
    status = await client.json('GET', statusPath).catch(() => undefined)
    partner = status?.Partners.find(each => each.Name === name)
    return partner?.IsTrusted !== false || refusal() !== undefined
  }, 10_000)
  const found = refusal()
  if (found) throw new UserError(`The invitation is accepted, but no call can pass. ${visible(found.Text)}\n${found.Advice}`)
  return { own: status?.Version, partner: partner?.Version, isConnected: (partner?.State ?? 'connected') === 'connected' }
}

async function callStep({ client, sameAgent }: Connection, peer: string, ownVersion: string | undefined): Promise<string> {
  if (isKubernetesBuild(ownVersion)) return `isthmus import SERVICE@${peer} --for YOUR_SERVICE${sameAgent}`
  if (await servesAppsAndPorts(client)) return `isthmus import SERVICE@${peer} --listen PORT${sameAgent}`
  return runWithPort('YOUR_SERVICE', `SERVICE@${peer}`, 'PORT', sameAgent)
}

async function shareStep({ client, sameAgent }: Connection, peer: string, ownVersion?: string, peerVersion?: string): Promise<string> {
  const isOfPods = isKubernetesBuild(ownVersion)
  const hasApps = !isOfPods && (await servesAppsAndPorts(client))
  // A bare peer name admits only the caller `host`. Pods and separate sidecars call under their own names.
  const caller = isKubernetesBuild(peerVersion) || !(isOfPods || hasApps) ? `ITS_SERVICE@${peer}` : peer
  return `isthmus share SERVICE${hasApps ? ' --app http://localhost:PORT' : ''} --with ${caller}${sameAgent}`
}

async function hasAccess(client: AgentClient, peer: string): Promise<boolean> {
  const shares = await doing('listing shares', client.json('GET', sharesPath))
  const isImported = (await readImports(client)).some(row => row.Peer === peer && row.Caller !== '')
  return isImported || shares.some(row => row.Peer === peer && row.State !== 'denied')
}

function explain(error: unknown, { inviter, expiresAt }: Invitation): string {
  const { detail, body = messageOf(error) } = responseOf(error) ?? {}
  if (hasReason(error, 'peering-token-refused'))
    return Date.parse(expiresAt) <= Date.now()
      ? `The invitation expired at ${expiresAt}. Ask ${inviter} for a new one.`
      : tokenRefusalText(detail, inviter)
  if (hasReason(error, 'other-invitee')) return body
  if (!dialSteps.some(step => hasReason(error, step)))
    return `Error accepting the invitation: ${statusOf(error) === 403 ? messageOf(error) : body}`
  const ifWrong = ` If the address is wrong, ${inviter} corrects it with "isthmus up --public HOST:PORT", or else with its agent's --advertise-wan, and invites you again.`
  return `Cannot reach ${inviter} at ${detail}\nThen repeat this command.${hasReason(error, 'egress-proxy') || hasReason(error, 'clock') ? '' : ifWrong}`
}
