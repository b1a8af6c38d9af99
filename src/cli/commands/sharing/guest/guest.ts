/** `isthmus guest`: manages partners who run no mesh, and call shared services with client certificates. */
import type { Command } from 'commander'
import { apiPath } from '../../../../api-client/api-path.ts'
import { doing } from '../../../../api-client/errors.ts'
import { advised, isthmus } from '../../../../lib/text/advice.ts'
import { visible } from '../../../../lib/text/escaped-text.ts'
import { UserError } from '../../../../lib/user-error.ts'
import { offboardPath } from '../../../../wire/sharing/access-report.ts'
import type { GuestCertificate, GuestResult, GuestView } from '../../../../wire/sharing/guests.ts'
import { printAccess, printRemoval, printWarnings } from '../../../access-report.ts'
import { agentCommand, checkFormat, collectTexts, commaSeparated, say, table, withFormat, type AgentCall } from '../../../command.ts'
import type { CliContext } from '../../../context.ts'
import { printNotes } from '../../../known-names.ts'
import { editedCredentials, type CredentialFlags } from './credentials.ts'
import { printInstructions } from './instructions.ts'
import { configure, readGuest, readGuests, type SettingsFlags } from './settings.ts'

type Flags = CredentialFlags & SettingsFlags & { format: string }

const nameArgument = ['<name>', 'name of the guest'] as const
const domainFlag = ['--domain <domain>', 'guests call SERVICE--GUEST.DOMAIN; point *.DOMAIN to the mesh gateways'] as const
const notEnforced =
  'The change is stored, but a gateway has not confirmed it, so removed callers may still pass there. It applies the change as soon as it reaches a server; "isthmus check" shows whether it does. If you cannot wait, stop that gateway.'

export function registerGuest(program: Command, context: CliContext): void {
  const guest = program.command('guest').description('Let partners without a mesh call shared services with client certificates')
  const command = <F extends object>(name: string, description: string, action: (call: AgentCall<F>) => Promise<void>) =>
    agentCommand<F>(guest, name, description, context, action)
  const withCredentials = (each: Command) =>
    withFormat(each)
      .argument(...nameArgument)
      .option(
        '--caller <name=value>',
        'add NAME=@FILE to pin a certificate, or NAME=DNS-NAME or NAME=URI with a CA; repeatable',
        collectTexts,
      )
      .option('--ca <@file>', "add the partner's CA certificates; repeatable", collectTexts)

  command<SettingsFlags>('configure', 'Set the domain of all guests, and the certificate that gateways present to them', configure)
    .option(...domainFlag)
    .option('--cert-file <path>', "a certificate for *.DOMAIN on each gateway's host; '' returns to the cluster's CA")
    .option('--key-file <path>', "its private key on each gateway's host")
  withCredentials(command<Flags>('create', 'Create a guest', create)).option(domainFlag[0], 'first set the domain, as guest configure does')
  withCredentials(command<Flags>('update', 'Add or remove callers and certificates; a removal also closes open connections', update))
    .option('--remove-caller <name>', 'remove a caller; repeatable', collectTexts)
    .option('--remove <credential>', 'remove a pin or a CA (@FILE or its fingerprint), or a DNS name or URI; repeatable', collectTexts)
  withFormat(command<Flags>('list', 'List all guests', list))
  withFormat(command<Flags>('read', 'Show the callers, certificates and URLs of a guest', read)).argument(...nameArgument)
  command('instructions', 'Print the instructions to send to the partner', printInstructions).argument(...nameArgument)
  withFormat(command('convert', 'Make a guest a peer: list the shares that it inherits, and generate its peering token', convert))
    .argument(...nameArgument)
    .option('--accept-wildcards', "confirm the shares with '*' as their service or caller")
    .option('--server-external-addresses <addresses>', 'addresses for the token, as in peering generate-token', commaSeparated)
    .option('--dry-run', 'only list the shares')
  withFormat(command('delete', 'Delete a guest with its shares and limits, also on open connections', remove))
    .argument(...nameArgument)
    .option('--dry-run', 'show what would be removed')
}

async function create(call: AgentCall<Flags>): Promise<void> {
  const name = call.args[0]!.toLowerCase()
  checkFormat(call.flags.format)
  if (!call.flags.caller) throw new UserError(advised`Name a caller: ${isthmus`guest create ${name} --caller NAME=@FILE`}`)
  const body = await editedCredentials({ CAs: [], Callers: [] }, call)
  if (call.flags.domain !== undefined) {
    const { Domain, Guests } = await readGuests(call.client)
    if (Guests.length > 0 && Domain !== '' && Domain !== call.flags.domain.toLowerCase())
      throw new UserError(
        advised`All guests have the domain ${Domain}. Leave out --domain, or change every URL with: ${isthmus`guest configure`}`,
      )
    await configure({ ...call, flags: { domain: call.flags.domain } }, true)
  }
  const { Guest } = await write(call, name, body, 0)
  const share = `isthmus share SERVICE --with ${Guest.Callers[0]!.Name}@${name}`
  if (call.flags.format !== 'json') say(call.context, `To share a service: ${share}${call.sameAgent}`)
}

async function update(call: AgentCall<Flags>): Promise<void> {
  const { caller, ca, remove: removed, removeCaller, format } = call.flags
  checkFormat(format)
  if ((caller ?? ca ?? removed ?? removeCaller) === undefined)
    throw new UserError('Name a change: --caller, --ca, --remove or --remove-caller')
  const guest = await readGuest(call)
  const { Guest } = await write(call, guest.Name, await editedCredentials(guest, call), guest.ModifyIndex)
  const gone = guest.Callers.filter(({ Name }) => !Guest.Callers.some(each => each.Name === Name))
  const note = ({ Name }: { Name: string }) =>
    `shares with ${Name}@${guest.Name} stay, and apply to the next caller of that name; to end them: isthmus unshare --with ${Name}@${guest.Name}${call.sameAgent}`
  printNotes(call.context, gone.map(note))
}

async function write(call: AgentCall<Flags>, name: string, body: object, cas: number): Promise<GuestResult> {
  const { client, context, flags } = call
  const request = client.json('PUT', apiPath('/v1/isthmus/guests/:name', name), { query: { cas }, body })
  const result = await doing(`${cas === 0 ? 'creating' : 'updating'} the guest ${name}`, request)
  say(context, flags.format === 'json' ? JSON.stringify(result) : describe(result.Guest))
  printWarnings(call, result.Warnings, result.Commands)
  if (result.Access) printAccess(call, [result.Access])
  if (cas !== 0 && result.Access?.IsEnforced === false) throw new UserError(notEnforced)
  return result
}

async function list({ client, context, flags, sameAgent }: AgentCall<Flags>): Promise<void> {
  const all = await readGuests(client)
  if (checkFormat(flags.format) === 'json') return say(context, JSON.stringify(all))
  if (all.Guests.length === 0) return say(context, `No guests. To add one: isthmus guest create NAME --caller CALLER=@FILE${sameAgent}`)
  const rows = all.Guests.map(({ Name, Callers, CAs, URLs }) => [
    Name,
    Callers.map(each => each.Name).join(', ') || '-',
    Object.keys(URLs).join(', ') || '-',
    [...CAs, ...Callers.flatMap(each => each.Certificates)].map(each => each.NotAfter).sort()[0] ?? '-',
  ])
  say(context, table([['Name', 'Callers', 'Services', 'Next expiry'], ...rows]))
}

async function read(call: AgentCall<Flags>): Promise<void> {
  const format = checkFormat(call.flags.format)
  const guest = await readGuest(call)
  say(call.context, format === 'json' ? JSON.stringify(guest) : describe(guest))
}

function describe({ Name, CAs, Callers, URLs, IsConverting }: GuestView): string {
  const line = ({ Fingerprint, NotAfter, Subject }: GuestCertificate) =>
    `${Fingerprint}, valid until ${NotAfter}${Subject && `, ${visible(Subject)}`}`
  return table([
    ['Guest:', `${Name}${IsConverting ? ' (becomes a peer when its peering token is used)' : ''}`],
    ...CAs.map(each => ['CA:', line(each)]),
    ...Callers.flatMap(each => [...each.Certificates.map(line), ...each.SubjectAltNames].map(text => [`Caller ${each.Name}:`, text])),
    ...Object.values(URLs).map(url => ['URL:', url]),
  ])
}

async function convert(
  call: AgentCall<{ acceptWildcards?: boolean; serverExternalAddresses?: string[]; dryRun?: boolean; format: string }>,
): Promise<void> {
  const { client, context, flags, args } = call
  const format = checkFormat(flags.format)
  const name = args[0]!.toLowerCase()
  const body = { AcceptWildcards: flags.acceptWildcards, ServerExternalAddresses: flags.serverExternalAddresses, DryRun: flags.dryRun }
  const request = client.json('POST', apiPath('/v1/isthmus/guests/:name/convert', name), { body })
  const result = await doing(`converting the guest ${name}`, request)
  if (format === 'json') return say(context, JSON.stringify(result))
  // Standard output gets only the peering token, as with `peering generate-token`.
  const lines =
    result.Shares.length === 0 ? ['The peer inherits no shares.'] : ['The peer inherits:', ...result.Shares.map(each => `  ${each}`)]
  if (result.PeeringToken === undefined) return say(context, [...lines, 'Dry run: nothing was changed.'].join('\n'))
  const next = 'The client certificates work until the partner runs "isthmus peering establish" with this token, and then end at once.'
  context.stderr.write(`${[...lines, next, ...(result.Warnings ?? []).map(each => `Warning: ${each}`)].join('\n')}\n`)
  say(context, result.PeeringToken)
}

async function remove(call: AgentCall<{ dryRun?: boolean; format: string }>): Promise<void> {
  checkFormat(call.flags.format)
  const body = { Peer: (await readGuest(call)).Name, DryRun: call.flags.dryRun }
  printRemoval(call, await doing(`deleting the guest ${body.Peer}`, call.client.json('POST', offboardPath, { body })), notEnforced)
}
