/**
 * `isthmus share` and `isthmus unshare`: create, list and revoke shares. A share is an export plus an intention, which together let a
 * peer's service call a service of this cluster.
 */
import { parseAppUrl } from '../../../mesh/catalog/app-url.ts'
import { InvalidArgumentError, type Command } from 'commander'
import { doing, responseOf } from '../../../api-client/errors.ts'
import { isLifetime, lifetimeAdvice } from '../../../lib/duration.ts'
import { commandLine, withCommands } from '../../../lib/text/advice.ts'
import { shellWord } from '../../../lib/text/shell-word.ts'
import { UserError } from '../../../lib/user-error.ts'
import { isSameName } from '../../../mesh/names/service-name.ts'
import { appliedPath, shareKey } from '../../../mesh/apply/applied-files.ts'
import { appsPath } from '../../../wire/sharing/apps.ts'
import { sharesPath, type ShareResult, type ShareRow } from '../../../wire/sharing/shares.ts'
import {
  agentCommand,
  checkFormat,
  collectTexts,
  commaSeparated,
  durationText,
  say,
  table,
  withFormat,
  type AgentCall,
} from '../../command.ts'
import { printAccess } from '../../access-report.ts'
import type { CliContext } from '../../context.ts'
import { hostOperation } from '../../host-operation.ts'
import { KnownNames, printNotes } from '../../known-names.ts'
import { quotaOf, withQuotaFlags, type QuotaFlags } from '../../quota-flags.ts'
import { withFlags } from '../../with-flags.ts'
import { printRevocations } from './revocation-list.ts'
import { type AppFlags, appFields, registerRemoveApp, suggestedPort } from './share-app.ts'
import { awaitReverseSessions, expandCallers, isBarePeer, printImportSteps } from './share-callers.ts'

interface Flags extends QuotaFlags, AppFlags {
  with?: string[]
  peer?: string[]
  path?: string[]
  except?: string[]
  method?: string[]
  for?: string
  replace?: boolean
  members?: string[]
  hostHeader?: string
  forwardCerts?: boolean
  resume?: string[]
  lift?: boolean
  dryRun?: boolean
  format: string
}

const callers = [
  '--with <caller>',
  "PEER, SERVICE@PEER, or '*@PEER' for any service of the peer; comma-separated or repeated",
  commaSeparated,
] as const
const dryRun = ['--dry-run', 'show the changes without making them'] as const

export function registerShare(program: Command, context: CliContext): void {
  const share = agentCommand<Flags>(program, 'share', "Let a peer's services call yours, or list who can", context, async call => {
    const { flags, args } = call
    const terms = {
      Paths: flags.path,
      Except: flags.except,
      Methods: flags.method,
      TTL: flags.for,
      Replace: flags.replace,
      Members: flags.members,
      HostHeader: flags.hostHeader,
      ForwardCerts: flags.forwardCerts,
    }
    const Limits = quotaOf(flags)
    const app = await appFields(call)
    if (flags.resume) {
      if (flags.resume.length === 0 || Object.values({ ...terms, ...Limits, app: flags.app }).some(each => each !== undefined))
        throw new UserError('Write it as: isthmus share --resume PEER')
      await change(call, 'PUT', { Resume: flags.resume })
      return
    }
    if (Object.values({ ...terms, ...Limits, app: flags.app, callers: flags.with, dryRun: flags.dryRun }).every(each => each === undefined))
      return list(call)
    if (args.length === 0 || flags.with === undefined)
      throw new UserError('Write it as: isthmus share SERVICE... --with SERVICE@PEER, or: isthmus share SERVICE --app URL --with PEER')
    const named = flags.with
    flags.with = await expandCallers(call, flags.with)
    const result = await change(call, 'PUT', { ...terms, Limits, ...app }).catch((error: unknown) => {
      const { message = '', command } = responseOf(error) ?? {}
      // Without --app, the advised command would renew the share at the app's former address.
      throw app && command ? new UserError(withRepetition(message, command)) : error
    })
    const known = new KnownNames(call.client)
    printNotes(context, [
      ...(await listedShareNotes(call, flags.with)),
      ...(await known.serviceNotes(app ? [] : args)),
      ...(await known.peeringNotes(flags.with.map(each => each.split('@')[1]!))),
    ])
    if (app && !flags.dryRun) await awaitReverseSessions(call, flags.with)
    // When an app moves or its terms change, its partners keep their ports.
    const wasShared = result.ReplacesTerms && !result.Changes?.some(each => each.Kind === 'exported-services' && each.Action === 'add')
    if (flags.format === 'json' || flags.dryRun) return
    if (flags.app && !wasShared && flags.hostHeader === undefined && parseAppUrl(flags.app).protocol === 'http')
      say(
        context,
        "If the app's pages link to their own host, as Keycloak's and Gradio's do, add --host-header @mesh, which can also open its web server's default site.",
      )
    await printImportSteps(call, named, { port: flags.app ? suggestedPort(flags.app) : undefined, wasShared })
  })
    .argument('[service...]', 'services of this cluster')
    .option(
      '--app <url>',
      'register the running app at PORT, HOST:PORT, or a URL: http, https, h2c, grpc, postgres, mysql, redis, ssh or tcp',
    )
    .option('--app-ca <file>', "verify an https:// app with the CAs in this PEM file, or pin its certificate; default: the system's CAs")
    .option('--app-server-name <name>', "verify an https:// app under this name, and send it as SNI; '' restores the host of --app")
    .option(...callers)
    .option('--path <path>', 'allow only this path and those below it; repeatable', collectTexts)
    .option('--except <path>', 'deny this path and those below it, in addition to the present exceptions; repeatable', collectTexts)
    .option('--method <method>', 'allow only these HTTP methods; comma-separated or repeated', commaSeparated)
    .option(
      '--for <duration>',
      'revoke the share after this time, such as 12h or 30d; renews an expired share on its former terms',
      parseLifetime,
    )
    .option(
      '--members <name>',
      'also export these instances under their own names, such as kafka-0; comma-separated or repeated',
      commaSeparated,
    )
    .option(
      '--host-header <host>',
      "send this Host to the app, such as localhost:8000, for all callers of the service; @mesh passes on the service's own names, '' any name, and @default undoes the choice",
    )
    .option('--forward-certs', "put the caller's certificates into x-forwarded-client-cert, for all callers; about 2 kB a request")
    .option('--no-forward-certs', 'leave them out; the default for a new --app')
  withFormat(withQuotaFlags(share))
    .option('--source-address <ip>', 'with --app: connect to the app from this loopback address; default: host, the network address')
    .option('--replace', 'discard the present terms of these callers; default: keep those that no flag changes')
    .option('--resume <peer>', 'let Kubernetes resources share with this peer again, after unshare --peer', commaSeparated)
    .option(...dryRun)

  const unshare = agentCommand<Flags>(program, 'unshare', 'Revoke shares, also on open connections', context, async call => {
    const { flags, args } = call
    // Reject an empty flag value, as from an unset shell variable, because it would revoke every peer's shares.
    if ((args.length === 0 && (flags.with ?? flags.peer) === undefined) || flags.with?.length === 0 || flags.peer?.length === 0)
      throw new UserError('Write it as: isthmus unshare SERVICE... [--with SERVICE@PEER], or: isthmus unshare --peer PEER')
    // A bare peer name stands for all callers of that peer.
    const { with: named = [], peer = [] } = flags
    const isPeer = (name: string) => isBarePeer(name) && !name.includes('/')
    if (named.some(isPeer)) Object.assign(flags, { with: named.filter(each => !isPeer(each)), peer: [...peer, ...named.filter(isPeer)] })
    await change(call, 'DELETE', { Peers: flags.peer, Lift: flags.lift })
    // A default policy that allows would accept any name.
    const local = named.flatMap(each => (isBarePeer(each) && each.includes('/') ? each.split('/').at(-1)! : []))
    if (!flags.lift) printNotes(context, await new KnownNames(call.client).serviceNotes(local))
  })
  withFormat(unshare)
    .argument('[service...]', 'services of this cluster; default: all')
    .option(
      callers[0],
      "PEER, SERVICE@PEER, '*@PEER', or PARTITION/SERVICE for a caller of this cluster; comma-separated or repeated",
      commaSeparated,
    )
    .option('--peer <name>', 'revoke all callers of this peer; without --with and --peer: those of every peer', commaSeparated)
    .option('--lift', 'end the revocation instead, so that the config entries decide about the callers again')
    .option(...dryRun)

  registerRemoveApp(program, context)
}

/** Replaces the command at the end of a refused renewal by its flags from --for onwards. */
function withRepetition(message: string, command: readonly string[]): string {
  const text = message.slice(0, -commandLine(command).length)
  return `${text}repeat this command with ${commandLine(command.slice(command.lastIndexOf('--for')))}`
}

export function parseLifetime(text: string): string {
  if (!isLifetime(text)) throw new InvalidArgumentError(`${lifetimeAdvice}.`)
  return durationText(text)
}

/** Returns notes for the shares of a command that a file of `isthmus apply` lists, too. */
async function listedShareNotes({ client, args }: AgentCall, callers: readonly string[]): Promise<string[]> {
  const keys = args.flatMap(service => callers.map(caller => shareKey(service, caller)))
  const entries = await client.json('GET', appliedPath).catch(() => [])
  const files = entries.flatMap(({ applied, isRemoved }) =>
    keys.flatMap(key => (applied.shares[key] && !isRemoved ? (applied.shares[key].file ?? applied.file) : [])),
  )
  return [...new Set(files)].map(
    file =>
      `${file} lists this share, and its terms, except a renewed expiry, replace these whenever it is applied, with "up --apply" also at each start; make lasting changes there`,
  )
}

async function change(call: AgentCall<Flags>, method: 'PUT' | 'DELETE', more: object): Promise<ShareResult> {
  const { client, flags, args, context } = call
  const format = checkFormat(flags.format)
  const Services = args.flatMap(each => each.split(','))
  const body = { Callers: flags.with, DryRun: flags.dryRun, ...more }
  const result = await (flags.app
    ? hostOperation(call, '--app', method, appsPath, body)
    : doing(method === 'PUT' ? 'sharing' : 'unsharing', client.json(method, sharesPath, { body: { Services, ...body } })))
  const { Diff, Warnings, Commands } = result
  if (format === 'json') say(context, JSON.stringify(result))
  else if (Diff.length > 0) say(context, [...Diff, ...(flags.dryRun ? ['Dry run: nothing was changed.'] : [])].join('\n'))
  else if (method === 'PUT')
    say(context, `Already shared on these terms. To see them: isthmus share${call.sameAgent}. To discard them, add --replace.`)
  if (format !== 'json') for (const url of result.URLs ?? []) say(context, `URL: ${url}`)
  for (const warning of Warnings) context.stderr.write(`Warning: ${withFlags(withCommands(warning, Commands), call)}\n`)
  if (result.Access) printAccess(call, [result.Access])
  if (format !== 'json')
    for (const { Name, Node } of result.UnsharedApps ?? [])
      say(
        context,
        `The app ${Name} has no shares now. To remove it, run on ${Node}: isthmus remove-app ${shellWord(Name)}${call.sameAgent}`,
      )
  if (flags.lift && Diff.length === 0) throw new UserError('No such revocation, so nothing was lifted; check the names')
  if (method === 'DELETE' && !flags.lift) demandRevoked(call, Services, result)
  else if (result.Access?.IsEnforced === false && result.ReplacesTerms)
    throw new UserError('The new terms are stored, but a proxy named above may still apply the former ones. Take the steps above.')
  return result
}

/** Throws if nothing was revoked, or if the revocation is incomplete or not enforced. A mistyped name must not look like a revocation. */
function demandRevoked(call: AgentCall<Flags>, services: string[], { Diff, Unmatched = [], Access, IsStillOpen }: ShareResult): void {
  if (IsStillOpen)
    throw new UserError('The revocation is incomplete: calls still pass, as listed under "Still open". Take the steps above.')
  const doubt = Access?.IsEnforced === false ? '. A proxy named above may not enforce an earlier revocation.' : ''
  if (Diff.length === 0)
    throw new UserError(`No such share, so nothing was revoked; "isthmus share" lists the shares and the revocations${doubt}`)
  if (Unmatched.length > 0) {
    const text = `nothing was revoked for ${Unmatched.join(', ')}; "isthmus share" lists the shares`
    // Unmatched names may have been revoked earlier, so they are an error only if some access is still open.
    if (Access?.Open.length) throw new UserError(`The revocation is incomplete: ${text}`)
    call.context.stderr.write(`Warning: ${text}\n`)
  }
  if (call.flags.dryRun || Access?.IsEnforced) return
  const peers = [...new Set(call.flags.with?.flatMap(each => each.split('@')[1] ?? []))].join()
  const command = commandLine(['isthmus', 'unshare', ...services, '--peer', peers])
  throw new UserError(
    `The revocation is stored, but a proxy named above has not confirmed it, so calls may still pass. Repeat this command to check again.${peers && ` If it is a sidecar, you can cut the whole peer off at the gateways: ${command}${call.sameAgent}`}`,
  )
}

async function list(call: AgentCall<Flags>): Promise<void> {
  const isChosen = ({ Service }: { Service: string }) =>
    call.args.length === 0 || Service === '*' || call.args.some(each => isSameName(each, Service))
  await listShares(call, isChosen)
  if (call.flags.format !== 'json') await printRevocations(call, row => row.Kind === 'share' && isChosen(row))
}

async function listShares(
  { client, flags, args, context, sameAgent }: AgentCall<Flags>,
  isChosen: (row: ShareRow) => boolean,
): Promise<void> {
  const all = await doing('listing shares', client.json('GET', sharesPath))
  const chosen = all.filter(isChosen)
  if (client.wasFiltered) printNotes(context, ['the token may not read all intentions, so callers are missing'])
  if (checkFormat(flags.format) === 'json') return say(context, JSON.stringify(chosen))
  const rows = chosen.filter(row => !row.Suspension)
  printNotes(context, [...new Set(chosen.flatMap(({ Suspension }) => (Suspension ? `${Suspension.Text}; ${Suspension.Advice}` : [])))])
  if (rows.length === 0)
    return say(
      context,
      `No shares${args.length > 0 ? ` of ${args.join(', ')}` : ''}. To add one: isthmus share SERVICE --with SERVICE@PEER${sameAgent}`,
    )
  const cells = rows.map(row => [
    row.Service,
    row.Caller ? `${row.Caller}@${row.Peer}` : `(${row.Peer})`,
    `${row.IsRevoked ? 'revoked' : row.Access}${row.State === 'audited' ? ' (denial only audited)' : ''}${row.Exported ? '' : ' (not exported)'}${row.Group ? ` (sameness group ${row.Group})` : ''}`,
    [row.Limits, row.PeerLimits && `peer: ${row.PeerLimits}`].filter(Boolean).join('; ') || '-',
    row.ExpiresAt || (row.IsRevoked ? '-' : 'never'),
  ])
  say(context, table([['Service', 'Caller', 'Access', 'Limits per instance', 'Expires'], ...cells]))
  const details = rows.flatMap(({ Service, Peer, Caller, Members, HostHeader, Resource, Targets }) => [
    ...(Targets ? [`Calls to ${Service} can go to ${Targets.join(', ')}`] : []),
    ...(Resource ? [`${Service} for ${Caller}@${Peer} comes from Kubernetes: kubectl get ${Resource}`] : []),
    ...(Members ? [`Members of ${Service} for ${Peer}: ${Members.join(', ')}`] : []),
    ...(HostHeader === undefined ? [] : [`Host header of ${Service}: ${HostHeader || 'as the caller sends it'}`]),
  ])
  for (const line of new Set(details)) say(context, line)
  const notes = rows.flatMap(({ Notes = [], Commands }) => Notes.map(note => withFlags(withCommands(note, Commands), { sameAgent })))
  for (const note of new Set(notes)) context.stderr.write(`Warning: ${note}\n`)
  const early = rows.filter(row => row.ExpiredEarly)
  printNotes(
    context,
    early.map(row => `a wrong clock expired ${row.Service} for ${row.Caller}@${row.Peer} early; ${row.Renewal}`),
  )
}
