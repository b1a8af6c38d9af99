/** `isthmus peering`: connects clusters by a token, and shows the state of peerings. */
import type { Command } from 'commander'
import { doing } from '../../../api-client/errors.ts'
import { UserError } from '../../../lib/user-error.ts'
import {
  agentCommand,
  type AgentCall,
  checkFormat,
  collectPairs,
  commaSeparated,
  readTextValue,
  say,
  table,
  withFormat,
  type Format,
} from '../../command.ts'
import { apiPath } from '../../../api-client/api-path.ts'
import { offboardPath } from '../../../wire/sharing/access-report.ts'
import { printRemoval, printWarnings } from '../../access-report.ts'
import type { CliContext } from '../../context.ts'
import { invitedAsFlag } from './invite.ts'
import { registerPeeringLimit } from './peering-limit.ts'
import { isMissing, KnownNames, printNotes } from '../../known-names.ts'
import { type AgentClient, warnOf } from '../../../api-client/client.ts'
import { messageOf } from '../../../lib/errors.ts'
import { isCutShort } from '../../../mesh/peering/peering-token.ts'
import { describeFreshness, freshnessStates, type Freshness } from '../../../mesh/peering/freshness.ts'
import type { PeeringJson } from '../../../wire/api/peering.ts'
import type { Wire } from '../../../lib/wire-form.ts'
import { fillPath } from '../../../wire/api/path.ts'

/** Maximum number of services in the freshness list of `peering read`, the oldest first. `--format json` has all. */
const maxPrintedAges = 20

export function registerPeering(program: Command, context: CliContext): void {
  const peering = program.command('peering').description('Create and manage peerings with other clusters')
  registerGenerateToken(peering, context)
  registerUpdate(peering, context)
  registerEstablish(peering, context)
  withFormat(agentCommand<{ format: string }>(peering, 'list', 'List all peerings', context, list))
  withFormat(agentCommand<{ name?: string; format: string }>(peering, 'read', 'Show one peering', context, read)).option(
    '--name <name>',
    'name of the peering',
  )
  agentCommand<{ name?: string }>(peering, 'delete', 'Delete a peering and its imported services', context, async call => {
    const name = nameOf(call.flags)
    const wasMissing = await isMissing(call.client, peeringPath(name))
    await doing(`deleting peering for ${name}`, call.client.call('DELETE', peeringPath(name)))
    say(context, `Successfully submitted peering connection, ${name}, for deletion`)
    if (!wasMissing) return
    const others = (await new KnownNames(call.client).peerings()) ?? []
    printNotes(context, [
      `there was no peering ${name}, so nothing changed${others.length === 0 ? '' : `; the peerings are: ${others.join(', ')}`}`,
    ])
  }).option('--name <name>', 'name of the peering')
  registerOffboard(peering, context)
  registerPeeringLimit(peering, context)
}

function registerOffboard(peering: Command, context: CliContext): void {
  const description = "End a partnership: delete the peering with the peer's exports, intentions and limits"
  const command = agentCommand<{ name?: string; dryRun?: boolean; format: string }>(
    peering,
    'offboard',
    description,
    context,
    async call => {
      checkFormat(call.flags.format)
      const body = { Peer: nameOf(call.flags), DryRun: call.flags.dryRun }
      const removal = await doing(`offboarding ${body.Peer}`, call.client.json('POST', offboardPath, { body }))
      printRemoval(
        call,
        removal,
        'The offboarding is stored, but a proxy named above has not confirmed it, so calls may still pass. Stop that proxy.',
      )
    },
  )
  withFormat(command).option('--name <name>', 'name of the peering').option('--dry-run', 'show what would be removed')

  const what = "Clear the report that a peer's host was copied, as after a restore drill"
  agentCommand<{ name?: string; refusedKeys?: boolean }>(peering, 'forget-copy', what, context, async ({ client, flags }) => {
    const name = nameOf(flags)
    const query = { 'refused-keys': flags.refusedKeys ? 'true' : undefined }
    await doing('clearing the report', client.call('DELETE', fillPath('/v1/isthmus/copies/*', encodeURIComponent(name)), { query }))
    say(
      context,
      `The report about ${name} is cleared${flags.refusedKeys ? ', and its former keys are accepted again' : ''}. It returns if the copy still connects.`,
    )
  })
    .option('--name <name>', 'name of the peering')
    .option('--refused-keys', 'also accept the keys that an invitation has refused')
}

function registerUpdate(peering: Command, context: CliContext): void {
  interface Flags {
    name?: string
    note?: string
    callsItself?: string
    inherit?: boolean
  }
  agentCommand<Flags>(peering, 'update', 'Keep a note on a partner, or confirm a held one', context, async ({ client, flags }) => {
    const [name, body] = [nameOf(flags), { Note: flags.note, CallsItself: flags.callsItself, Inherit: flags.inherit }]
    if ((body.Note ?? body.CallsItself ?? body.Inherit) === undefined) throw new UserError('Give --note, --calls-itself or --inherit.')
    await doing(`updating ${name}`, client.call('PUT', fillPath('/v1/isthmus/partners/*', encodeURIComponent(name)), { body }))
    say(context, `Updated ${name}.`)
  })
    .option('--name <name>', 'name of the peering')
    .option('--note <text>', "up to 200 characters that status shows, such as a contact; '' removes it")
    .option('--calls-itself <name>', "the name that the partner's cluster has on purpose; '' accepts any")
    .option('--inherit', 'give a held cluster or guest the shares and imports that another had under this name')
}

function registerGenerateToken(peering: Command, context: CliContext): void {
  interface Flags {
    name?: string
    meta?: Record<string, string>
    serverExternalAddresses?: string[]
    format: string
  }
  const command = agentCommand<Flags>(
    peering,
    'generate-token',
    'Generate a token with which another cluster establishes a peering',
    context,
    async call => {
      const { client, flags } = call
      const format = checkFormat(flags.format)
      const name = nameOf(flags)
      const body = {
        PeerName: name,
        ...(flags.meta ? { Meta: flags.meta } : {}),
        ...(flags.serverExternalAddresses ? { ServerExternalAddresses: flags.serverExternalAddresses } : {}),
      }
      const made = await doing(`generating peering token for ${name}`, client.call('POST', '/v1/peering/token', { body }))
      const answer = client.parse(made.body)
      warnOf(made, name, context)
      // Scripts read the token from both streams together, so only a terminal gets the report of what the peer may call.
      if (!context.isInteractive) client.accessHeaders.length = 0
      say(context, format === 'json' ? JSON.stringify(answer) : answer.PeeringToken)
    },
  )
  withFormat(command)
    .option('--name <name>', 'name of the peering in this cluster')
    .option('--meta <key=value>', 'metadata of the peering; repeatable', collectPairs)
    .option(
      '--server-external-addresses <addresses>',
      'external addresses of this cluster to put in the token: host:port,...',
      commaSeparated,
    )
}

function registerEstablish(peering: Command, context: CliContext): void {
  interface Flags {
    name?: string
    peeringToken?: string
    invitedAs?: string
    meta?: Record<string, string>
  }
  agentCommand<Flags>(peering, 'establish', 'Establish a peering with a token from the other cluster', context, async call => {
    const { client, flags } = call
    const name = nameOf(flags)
    if (!flags.peeringToken) throw new UserError('Missing the required -peering-token flag')
    const token = (await readTextValue(flags.peeringToken, 'the peering token', context)).trim()
    const body = { PeerName: name, PeeringToken: token, InvitedAs: flags.invitedAs, ...(flags.meta ? { Meta: flags.meta } : {}) }
    const establishing = client.json('POST', '/v1/peering/establish', { body })
    const result = await doing(`establishing peering for ${name}`, establishing).catch((error: unknown) => {
      if (!isCutShort(token)) throw error
      const exitCode = error instanceof UserError ? error.exitCode : 1
      const [first] = messageOf(error).split('\n')
      throw new UserError(`${first}; the token is incomplete: copy all of it, or generate a new one`, exitCode, { cause: error })
    })
    say(context, `Successfully established peering connection with ${name}`)
    printWarnings(call, result.Warnings, result.Commands)
  })
    .option('--name <name>', 'name of the peering in this cluster')
    .option('--peering-token <token>', 'the token, @file, or - for standard input; other users can see arguments')
    .option(...invitedAsFlag)
    .option('--meta <key=value>', 'metadata of the peering; repeatable', collectPairs)
}

async function list({ client, flags, context }: { client: AgentClient; flags: { format: string }; context: CliContext }): Promise<void> {
  const format: Format = checkFormat(flags.format)
  const peerings = await doing('listing peerings', client.json('GET', '/v1/peerings'))
  if (format === 'json') return say(context, JSON.stringify(peerings))
  if (peerings.length === 0) return say(context, 'There are no peering connections.')
  const hasWays = peerings.some(each => each.Ways)
  const rows = peerings
    .toSorted((a, b) => (a.Name < b.Name ? -1 : 1))
    .map(each => [
      each.Name,
      `${each.State}${each.IsGuest ? ' (guest)' : ''}${each.Hold ? ' (held)' : ''}`,
      each.IsGuest ? '-' : String(each.StreamStatus.ImportedServices?.length ?? 0),
      each.IsGuest ? '-' : String(each.StreamStatus.ExportedServices?.length ?? 0),
      pairs(each.Meta).join(','),
      each.StreamStatus.Freshness ? freshness(each.StreamStatus.Freshness) : '',
      ...(hasWays ? [each.IsGuest ? '' : ways(each)] : []),
    ])
  // The columns up to Meta match Consul's output, so additional columns go after it.
  say(context, table([['Name', 'State', 'Imported Svcs', 'Exported Svcs', 'Meta', 'Freshness', ...(hasWays ? ['Calls'] : [])], ...rows]))
}

async function read(call: AgentCall<{ name?: string; format: string }>): Promise<void> {
  const { client, flags, context, sameAgent } = call
  const format = checkFormat(flags.format)
  const name = nameOf(flags)
  const answer = await doing('reading peerings', client.call('GET', peeringPath(name), { query: { freshness: 'true' } }, [404]))
  if (answer.status === 404) throw new UserError(`No peering with name ${name} found.`)
  const peering = client.parse(answer.body)
  say(context, format === 'json' ? JSON.stringify(peering) : describe(peering, sameAgent))
}

/** The output of `peering read`. */
function describe(peering: PeeringJson, sameAgent: string): string {
  const { StreamStatus: stream } = peering
  const indented = (lines: string[]) => lines.map(line => `    ${line}`)
  const meta = pairs(peering.Meta)
  const addresses = peering.PeerServerAddresses ?? []
  const warnings = [...waiting(peering, sameAgent), ...(peering.Warnings ?? [])]
  const head = [
    `Name:         ${peering.Name}`,
    `ID:           ${peering.ID}`,
    ...(peering.Partition ? [`Partition:    ${peering.Partition}`] : []),
    ...(peering.DeletedAt ? [`DeletedAt:    ${peering.DeletedAt}`] : []),
    `State:        ${peering.State}`,
    ...(meta.length > 0 ? ['Meta:', ...indented(meta)] : []),
    '',
  ]
  if (peering.IsGuest)
    return [...head, `It is a guest. To see its callers, certificates and URLs: isthmus guest read ${peering.Name}${sameAgent}`].join('\n')
  return [
    ...head,
    `Peer ID:               ${peering.PeerID ?? ''}`,
    `Peer Server Name:      ${peering.PeerServerName ?? ''}`,
    `Peer CA Pems:          ${peering.PeerCAPems?.length ?? 0}`,
    ...(addresses.length > 0 ? ['Peer Server Addresses:', ...indented(addresses)] : []),
    '',
    `Imported Services: ${stream.ImportedServices?.length ?? 0}`,
    `Exported Services: ${stream.ExportedServices?.length ?? 0}`,
    ...(peering.Ways ? [`Calls:             ${ways(peering)}`] : []),
    '',
    `Last Heartbeat:    ${date(stream.LastHeartbeat)}`,
    `Last Send:         ${date(stream.LastSend)}`,
    `Last Receive:      ${date(stream.LastReceive)}`,
    ...(stream.RttMs === undefined ? [] : [`RTT:               ${stream.RttMs.toFixed(1)}ms`]),
    '',
    ...ages(stream),
    `Create Index: ${peering.CreateIndex}`,
    `Modify Index: ${peering.ModifyIndex}`,
    ...(warnings.length > 0 ? ['', 'Warnings:', ...indented(warnings)] : []),
  ].join('\n')
}

/** Warns if the peer has never connected. Only the cluster that redeemed the token can connect. */
function waiting({ Name: name, State: state, PeerID: peerId, Hold: hold }: PeeringJson, sameAgent: string): string[] {
  if (state !== 'PENDING' || peerId || hold) return []
  return [
    `waiting for the peer to connect: it has not connected since the token was generated, or since this agent started or restored a snapshot`,
    `if the peer has not redeemed the token, or redeemed one that is newer than the snapshot, generate a new one with: isthmus peering generate-token -name ${name}${sameAgent} and establish the peering there again`,
  ]
}

/** Returns the lines on the age of imported data, which Consul's output does not have. */
function ages({ Freshness: whole, ImportedFreshness: imported }: PeeringJson['StreamStatus']): string[] {
  if (!whole) return []
  const worst = (imported ?? []).toSorted(
    (a, b) =>
      freshnessStates.indexOf(b.State) - freshnessStates.indexOf(a.State) ||
      (b.AgeMs ?? Infinity) - (a.AgeMs ?? Infinity) ||
      (a.Service < b.Service ? -1 : 1),
  )
  const printed = worst.slice(0, maxPrintedAges)
  const rows = printed.length === 0 ? [] : table(printed.map(each => [each.Service, freshness(each)])).split('\n')
  const more = worst.length > printed.length ? [`and ${worst.length - printed.length} more; -format=json shows all`] : []
  return [
    `Freshness:         ${freshness(whole)}`,
    `Repairs:           ${whole.Repairs}`,
    ...[...rows, ...more].map(line => `    ${line}`),
    '',
  ]
}

function freshness({ State: state, AgeMs: ageMs, Evidence: evidence }: Wire<typeof Freshness>): string {
  return describeFreshness({ state, ageMs, evidence })
}

function ways({ Ways: { Outgoing, Incoming } = { Outgoing: 'direct', Incoming: 'direct' } }: PeeringJson): string {
  return `out ${Outgoing}, in ${Incoming}`
}

function nameOf(flags: { name?: string }): string {
  if (!flags.name) throw new UserError('Missing the required -name flag')
  return flags.name
}

function peeringPath(name: string) {
  return apiPath('/v1/peering/*', name)
}

function pairs(meta: Record<string, string> | undefined): string[] {
  return Object.entries(meta ?? {})
    .map(([key, value]) => `${key}=${value}`)
    .sort()
}

/** Formats `2026-11-22T06:24:04.5Z` as Go does; `never` without a date. */
function date(text: string | null): string {
  if (text === null) return 'never'
  return text.endsWith('Z') ? `${text.slice(0, -1).replace('T', ' ')} +0000 UTC` : text
}
