/**
 * `isthmus intention`: manages intentions between services of this cluster. `isthmus share` writes the intentions for callers from a peer.
 */
import { printWarning } from '../../../with-flags.ts'
import type { Command } from 'commander'
import { isSameName } from '../../../../mesh/names/service-name.ts'
import { sharesPath } from '../../../../wire/sharing/shares.ts'
import { readAccessHeader } from '../../../../wire/sharing/access-report.ts'
import { doing } from '../../../../api-client/errors.ts'
import { shellWord } from '../../../../lib/text/shell-word.ts'
import { UserError } from '../../../../lib/user-error.ts'
import { readText } from '../../../../lib/host/user-input.ts'
import { entryWithSource, shareCommand } from '../../../../mesh/explain/entry-with-source.ts'
import { apiPath } from '../../../../api-client/api-path.ts'
import { agentCommand, type AgentCall, collectPairs, entriesByName, say, table, withFormat } from '../../../command.ts'
import type { CliContext } from '../../../context.ts'
import { warnOfDetached } from '../../../detached-proxies.ts'
import { field } from '../../../../lib/text/field.ts'
import type { IntentionJson } from '../../../../wire/api/connect.ts'
import { hiddenRecords } from '../../../hidden-records.ts'
import { printDefaultPolicy } from './default.ts'
import { warnAboutPeerCallers, warnAboutPeerNamesakes } from './same-names.ts'
import { groupCallerText, parseGroupCaller, readGroupIntention } from './group-callers.ts'
import { printIntentionNotes } from './notes.ts'
import { noteMissingPeerings, warnOfExposedPaths } from './reach.ts'
import { registerIntentionSuggest } from './suggest.ts'
import { isMissing, KnownNames, printNotes } from '../../../known-names.ts'
import { atDestination, noteMissingExport, splitPartition } from './partitions.ts'

const base = '/v1/connect/intentions'

export function registerIntention(program: Command, context: CliContext): void {
  const intention = program.command('intention').description('Allow and deny calls between services')
  registerCreate(intention, context)
  registerReaders(intention, context)
  agentCommand(intention, 'check', 'Check whether a call would be allowed: exit code 0 if allowed, else 1', context, async given => {
    const call = atDestination(given)
    const { source, destination, peer } = namesOf(call.args)
    if (peer !== undefined) {
      throw new UserError(
        `${source}@${peer} is a service of a peer; its calls are checked by request: isthmus why ${shellWord(`${source}@${peer}`)} ${shellWord(destination)}${call.sameAgent}`,
      )
    }
    const query = { source, destination, 'source-type': 'consul' }
    const answer = await doing('checking the connection', call.client.json('GET', `${base}/check`, { query }))
    if (answer.Allowed) return say(context, 'Allowed')
    say(context, 'Denied')
    await printIntentionNotes(call, [destination])
    await warnOfDetached(call, [destination])
    throw new UserError('')
  }).arguments('[source] [destination]')
  agentCommand(intention, 'delete', 'Delete an intention', context, async given => {
    const call = atDestination(given)
    const { source, destination, peer } = namesOf(call.args)
    if (peer !== undefined) {
      throw new UserError(
        `${source}@${peer} is a service of a peer; use: ${shareCommand('deny', `${source}@${peer}`, destination)}${call.sameAgent}\nTo remove a denial instead, edit service-intentions/${destination} with "isthmus config" or in the web UI.`,
      )
    }
    const wasMissing = await isMissing(call.client, `${base}/exact`, { source, destination })
    await doing('deleting the intention', call.client.call('DELETE', `${base}/exact`, { query: { source, destination } }))
    say(context, 'Intention deleted.')
    await warnOfDetached(call, [destination])
    if (wasMissing)
      printNotes(context, [`there was no intention ${source} => ${destination}, so nothing changed; "isthmus intention list" shows all`])
  }).arguments('[source] [destination]')
  registerIntentionTest(intention, context)
  registerIntentionSuggest(intention, context)
}

/** The evaluation is imported on demand, because loading its schemas would slow down the other subcommands. */
function registerIntentionTest(intention: Command, context: CliContext): void {
  const what = 'Test the decisions of intentions and routes: exit code 0 if all cases pass, else 1'
  const command = agentCommand<{ format: string }>(intention, 'test', what, context, async call =>
    (await import('./test-cases.ts')).testCases(call),
  )
  withFormat(command).argument('[file]', 'test cases as JSON or YAML; - for standard input')
}

function registerCreate(intention: Command, context: CliContext): void {
  interface Flags {
    allow?: boolean
    deny?: boolean
    replace?: boolean
    file?: boolean
    meta?: Record<string, string>
  }
  agentCommand<Flags>(intention, 'create', 'Create an intention', context, async given => {
    const call = given.flags.file ? given : atDestination(given)
    const { allow, deny, replace, meta, file } = call.flags
    if (allow && deny) throw new UserError('Only one of -allow or -deny may be specified.')
    const known = new KnownNames(call.client)
    if (file) return createFromFiles(call, known)
    const names = namesOf(call.args)
    const { source, destination } = names
    const Action = deny ? 'deny' : 'allow'
    await refusePeer(call, names, Action)
    const shown = `${source} => ${destination} (${Action})`
    if (replace) {
      const body = { Action, ...(meta ? { Meta: meta } : {}) }
      await doing(`replacing intention "${shown}"`, replaceIntention(call, { source, destination }, body, shown))
      await printCreateNotes(call, names, Action, known)
      return deny ? demandEnforced(call.client.accessHeaders) : undefined
    }
    const { service, partition } = splitPartition(source)
    const body = {
      SourceName: service,
      ...(partition && { SourcePartition: partition }),
      DestinationName: destination,
      SourceType: 'consul',
      Action,
      ...(meta ? { Meta: meta } : {}),
    }
    await doing(`creating intention "${shown}"`, createIntention(call, body))
    say(context, `Created: ${shown}`)
    await printCreateNotes(call, names, Action, known)
    if (deny) demandEnforced(call.client.accessHeaders)
  })
    .arguments('[source] [destination]')
    .option('--allow', 'allow the call (the default)')
    .option('--deny', 'deny the call; exits with 1 if a proxy may still allow it')
    .option('--replace', 'replace the intention if there is one')
    .option('--file', 'the arguments are files, each with one intention as JSON; - for standard input')
    .option('--meta <key=value>', 'metadata; repeatable', collectPairs)
}

/** Throws if one of these access reports says that its denial is not enforced. `agentCommand` prints the reports before the error. */
function demandEnforced(headers: readonly string[]): void {
  if (headers.some(each => readAccessHeader(each)?.IsEnforced === false))
    throw new UserError('The denial is stored, but the proxies above may still allow the call. isthmus check fails until they enforce it.')
}

async function createIntention(call: AgentCall, body: Record<string, unknown>): Promise<void> {
  printWarning(await call.client.call('POST', base, { body }), 'Warning', call)
}

/** Replaces an intention. If a plain action replaces L7 permissions, prints the permissions that were removed. */
async function replaceIntention(
  { client, context, sameAgent }: AgentCall,
  query: Record<string, string | undefined>,
  body: Record<string, unknown>,
  shown: string,
): Promise<void> {
  const before = await client.json('GET', `${base}/exact`, { query }).catch(() => undefined)
  printWarning(await client.call('PUT', `${base}/exact`, { query, body }), 'Warning', { context, sameAgent })
  const rules = before?.Permissions
  if (rules?.length && field(body, 'Action'))
    printNotes(context, [`${shown} now applies to every request; these permissions were removed: ${JSON.stringify(rules)}`])
}

/** Warns if a new intention may not have the intended effect, for example because a name is unknown or a peer has a service of that name. */
async function printCreateNotes(call: AgentCall, { source, destination }: Names, action: string, known: KnownNames): Promise<void> {
  if (splitPartition(source).partition) {
    if (action === 'deny') await warnOfDetached(call, [destination])
    else if (action === 'allow' && destination !== '*') await noteMissingExport(call, source, destination)
    return
  }
  if (await known.hasServices()) printNotes(call.context, await known.serviceNotes([source, destination]))
  if (action === 'deny') {
    await warnAboutPeerNamesakes(call, source, destination)
    await warnOfDetached(call, [destination])
  } else if (await known.lacksService(source)) await warnAboutPeerCallers(call, source, destination)
}

/** Reads and checks all files before writing any intention. */
async function createFromFiles(call: AgentCall<{ replace?: boolean }>, known: KnownNames): Promise<void> {
  const { args, flags, context } = call
  if (args.length === 0) throw new UserError('Error: command requires at least one file with -file')
  // The schemas are imported only here, so that the other subcommands start faster.
  const { parseDocument } = await import('../../../../lib/text/document.ts')
  const { IntentionRequest } = await import('../../../../wire/api/connect.ts')
  const all: Record<string, unknown>[] = []
  for (const name of args) all.push(parseDocument(await readText(name, context), name, IntentionRequest))
  for (const each of all) {
    const [source, destination, action] = ['SourceName', 'DestinationName', 'Action'].map<unknown>(key => field(each, key))
    if (!source || !destination || typeof source !== 'string' || typeof destination !== 'string')
      throw new UserError('Error: an intention needs SourceName and DestinationName, both as text')
    const names = namesOf([source, destination])
    await refusePeer(call, names, action === 'deny' ? 'deny' : 'allow')
  }
  const ofDenials: string[] = []
  for (const each of all) {
    const earlier = call.client.accessHeaders.length
    const keys = ['SourceName', 'DestinationName', 'Action', 'SourcePartition', 'DestinationPartition']
    const [name, destination, action = 'permissions', from, to] = keys.map(key => field(each, key)) as (string | undefined)[]
    const client = to ? call.client.inPartition(to.toLowerCase()) : call.client
    const source = from && from !== to ? `${from}/default/${name}` : name
    const shown = `${source} => ${destination} (${action})`
    const written = flags.replace
      ? replaceIntention({ ...call, client }, { source, destination }, each, shown)
      : createIntention({ ...call, client }, { SourceType: 'consul', ...each })
    await doing(`creating intention "${shown}"`, written)
    say(context, `Created: ${shown}`)
    await printCreateNotes({ ...call, client }, namesOf([source!, destination!]), action, known)
    if (action === 'deny') ofDenials.push(...call.client.accessHeaders.slice(earlier))
  }
  demandEnforced(ofDenials)
}

function registerReaders(intention: Command, context: CliContext): void {
  agentCommand(intention, 'list', 'List all intentions', context, async call => {
    const all = await doing('listing intentions', call.client.json('GET', base))
    if (all.length === 0) {
      const hidden = await hiddenRecords(call.client)
      say(context, hidden === undefined ? 'There are no intentions.' : 'No intentions are visible.')
      if (hidden !== undefined) context.stderr.write(`${hidden}\n`)
      return printDefaultPolicy(call, { found: all })
    }
    const rows = all.map(each => [each.ID ?? '', sourceOf(each), actionOf(each), each.DestinationName, String(each.Precedence)])
    say(context, table([['ID', 'Source', 'Action', 'Destination', 'Precedence'], ...rows]))
    await printIntentionNotes(call)
    await noteMissingPeerings(call, all)
    return printDefaultPolicy(call, { found: all })
  })
  agentCommand(intention, 'get', 'Show an intention', context, async given => {
    const call = atDestination(given)
    const ofGroup = call.args.length === 2 && parseGroupCaller(call.args[0]!)
    if (ofGroup) return say(context, describe(await readGroupIntention(call.client, ofGroup, withoutNamespace(call.args[1]!))))
    const { source: name, destination, peer } = namesOf(call.args)
    const source = peer === undefined ? name : `peer:${peer}/${name}`
    const answer = await doing('reading the intention', call.client.call('GET', `${base}/exact`, { query: { source, destination } }, [404]))
    if (answer.status === 404) {
      throw new UserError(`Intention not found with source ${JSON.stringify(source)} and destination ${JSON.stringify(destination)}`)
    }
    say(context, describe(call.client.parse(answer.body)))
  }).arguments('[source] [destination]')
  agentCommand<{ source?: boolean }>(intention, 'match', 'Show the intentions that apply to a service', context, async given => {
    const [asked, ...more] = given.args
    if (asked === undefined || more.length > 0) throw new UserError('Error: command requires exactly one argument: src or dst')
    const { service, partition } = splitPartition(asked)
    const isThere = partition !== undefined && !given.flags.source
    const [name, call] = isThere ? [service, { ...given, client: given.client.inPartition(partition) }] : [asked, given]
    if (parseGroupCaller(name))
      throw new UserError(`${name} is a caller in a sameness group; use isthmus intention list to see its intentions`)
    if (sourceNames(name)[1] !== undefined)
      throw new UserError(`${name} is a service of a peer; use isthmus intention list to see its intentions`)
    const query = { by: call.flags.source ? 'source' : 'destination', name }
    const found = await doing('matching the connection', call.client.json('GET', `${base}/match`, { query }))
    for (const each of found[name] ?? []) say(context, `${sourceOf(each)} => ${each.DestinationName} (${actionOf(each)})`)
    await printIntentionNotes(
      call,
      (found[name] ?? []).map(each => each.DestinationName),
    )
    await noteMissingPeerings(call, found[name] ?? [])
    if (partition !== undefined && !isThere) return
    if (!call.flags.source) await warnOfExposedPaths(call, name)
    await warnOfDetached(call, [name])
    printNotes(context, await new KnownNames(call.client).serviceNotes([name], { onlyTypos: true }))
    await printDefaultPolicy(call, { found: found[name] ?? [], [call.flags.source ? 'source' : 'destination']: name })
  })
    .arguments('[name]')
    .option('--source', 'the name is that of the caller')
    .option('--destination', 'the name is that of the called service (the default)')
}

interface Names {
  source: string
  destination: string
  /** The caller's peer. Intentions for such callers can only be written as config entries. */
  peer?: string
}

function namesOf(args: string[]): Names {
  const [source, destination, ...more] = args
  if (source === undefined || destination === undefined || more.length > 0) {
    throw new UserError('Error: command requires exactly two arguments: source and destination')
  }
  if (parseGroupCaller(source)) {
    throw new UserError(
      `${source} is a caller in a sameness group; its intention is a source with SamenessGroup in: isthmus config read --kind service-intentions --name ${shellWord(destination)}\nChange it with "isthmus config write", and check one member's call with "isthmus why"`,
    )
  }
  if (/^peer:|@/.test(destination)) {
    throw new UserError(`${destination} is a service of a peer: its operator decides who may call it, with intentions in that cluster`)
  }
  const [service, peer] = sourceNames(source)
  const called = withoutNamespace(destination)
  return peer === undefined ? { source: withoutNamespace(source), destination: called } : { source: service, destination: called, peer }
}

/** Strips the namespace from NAMESPACE/SERVICE, which Consul's commands accept. Only the namespace `default` is valid. */
function withoutNamespace(name: string): string {
  const [namespace, ...rest] = name.split('/')
  if (rest.length === 0 || splitPartition(name).partition) return name
  const service = rest.join('/')
  if (namespace === 'default') return service
  throw new UserError(
    `${name}: there are no namespaces; write ${service}, or ${service}@${namespace} for a service of the peer ${namespace}, or ${namespace}/default/${service} for one of that partition`,
  )
}

/** Refuses to write an intention for a caller from a peer, and prints the config entry to write instead. */
async function refusePeer({ client, sameAgent }: AgentCall, { source, destination, peer }: Names, action: 'allow' | 'deny'): Promise<void> {
  if (peer === undefined) return
  const answer = await client.call('GET', apiPath('/v1/config/service-intentions/:name', destination), {}, [404])
  const entry = answer.status === 404 ? undefined : client.parse(answer.body)
  // Consul has no shares.
  const shares = action === 'allow' && entry ? await client.json('GET', sharesPath).catch(() => []) : []
  const share = shares.find(each => isSameName(each.Service, destination) && each.Caller === source && each.Peer === peer)
  if (share && share.State === 'expired')
    throw new UserError(
      `${source}@${peer} is a service of a peer, and its share has expired. To renew it: ${shareCommand(action, `${source}@${peer}`, destination)} --for 30d${sameAgent}`,
    )
  const text = entryWithSource(entry, destination, { Name: source, Peer: peer, Action: action })
  throw new UserError(
    `${source}@${peer} is a service of a peer. Use: ${shareCommand(action, `${source}@${peer}`, destination)}${sameAgent}\nOr write only the intention, as a config entry:\n  echo ${shellWord(text)} | isthmus config write -${sameAgent}`,
  )
}

/** Parses `SERVICE@PEER`, as in `isthmus why`, and `peer:PEER/SERVICE`, as in lists of intentions. */
function sourceNames(source: string): [service: string, peer?: string] {
  const listed = /^peer:([^/]*)\/?(.*)$/.exec(source)
  if (listed) return [listed[2] || 'NAME', listed[1] || 'PEER']
  const at = source.lastIndexOf('@')
  return at < 0 ? [source] : [source.slice(0, at) || 'NAME', source.slice(at + 1) || 'PEER']
}

function sourceOf(intention: IntentionJson): string {
  const { SourcePartition: partition, SourceSamenessGroup: group } = intention
  if (group) return groupCallerText(group, intention.SourceName)
  if (partition && partition !== intention.DestinationPartition) return `${partition}/default/${intention.SourceName}`
  return intention.SourcePeer ? `peer:${intention.SourcePeer}/${intention.SourceName}` : intention.SourceName
}

/** The action, or the number of permissions of an intention that decides for each request. */
function actionOf(intention: IntentionJson): string {
  const count = intention.Permissions?.length ?? 0
  return intention.Action || `${count} permission${count === 1 ? '' : 's'}`
}

/** Formats a time as Go does: `Thursday, 26-Nov-26 03:09:29 UTC`. */
function rfc850(text: string): string {
  // `toUTCString` returns the form `Thu, 26 Nov 2026 03:09:29 GMT`.
  const [, day = '', month = '', year = '', time = ''] = new Date(text).toUTCString().split(' ')
  const weekday = new Date(text).toLocaleDateString('en-US', { weekday: 'long', timeZone: 'UTC' })
  return `${weekday}, ${day}-${month}-${year.slice(2)} ${time} UTC`
}

function describe(intention: IntentionJson): string {
  const meta = entriesByName(intention.Meta ?? {})
  const rows = [
    ['Source:', sourceOf(intention)],
    ['Destination:', intention.DestinationName],
    ...(intention.Action ? [['Action:', intention.Action]] : []),
    ['ID:', intention.ID ?? ''],
    ...(intention.Description ? [['Description:', intention.Description]] : []),
    ...meta.map(([key, value]) => [`Meta[${key}]:`, value]),
    ...(intention.CreatedAt ? [['Created At:', rfc850(intention.CreatedAt)]] : []),
  ]
  if (!intention.Permissions?.length) return table(rows)
  return `${table(rows)}\nPermissions:\n${JSON.stringify(intention.Permissions, undefined, 2)}`
}
