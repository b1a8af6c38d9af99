/** `isthmus drain`: moves the calls away from this cluster, a peer or some of their services, and waits until they have gone. */
import { setTimeout as delay } from 'node:timers/promises'
import type { Command } from 'commander'
import { doing } from '../../../api-client/errors.ts'
import { plainText } from '../../../lib/text/advice.ts'
import { listed } from '../../../lib/text/listed.ts'
import { UserError } from '../../../lib/user-error.ts'
import { lastResortLimits } from '../../../mesh/balance/last-resort.ts'
import { drainSubject, endDrainCommand, type DrainScope } from '../../../mesh/routing/drain.ts'
import { drainCallsPath, drainsPath, type DrainCalls, type DrainedService } from '../../../wire/peering/drains.ts'
import { agentCommand, checkFormat, durationMs, say, table, withFormat, type AgentCall } from '../../command.ts'
import type { CliContext } from '../../context.ts'

interface DrainFlags {
  peer?: string
  end?: boolean
  dryRun?: boolean
  wait?: number
  format: string
}

const defaultWaitMs = 120_000
const pollMs = 1000
const progressMs = 5000
/** The exit code if the drain is stored, but calls remain. */
const callsRemain = 2

export function registerDrain(program: Command, context: CliContext): void {
  const description = 'Move calls away from this cluster, a peer or some services, for maintenance'
  const command = agentCommand<DrainFlags>(program, 'drain', description, context, call => {
    checkFormat(call.flags.format)
    const scope = { peer: call.flags.peer ?? '', services: call.args.length > 0 ? call.args : undefined }
    return call.flags.end ? end(call, scope) : drain(call, scope)
  })
  withFormat(command)
    .argument('[service...]', 'the services to drain; default: all')
    .option('--peer <name>', "move only this cluster's calls, away from that peer")
    .option('--dry-run', 'list what would move, and change nothing')
    .option('--wait <duration>', `how long to wait for the calls to go; then exit with ${callsRemain} (default: 2m)`, durationMs)
    .addOption(command.createOption('--end', 'end the drain; the calls return gradually').conflicts(['dryRun', 'wait']))
}

function bodyOf({ flags }: AgentCall<DrainFlags>, { services }: DrainScope) {
  return { Peer: flags.peer, Services: services, DryRun: flags.dryRun }
}

async function end(call: AgentCall<DrainFlags>, scope: DrainScope): Promise<void> {
  const result = await doing('ending the drain', call.client.json('DELETE', drainsPath, { body: bodyOf(call, scope) }))
  if (call.flags.format === 'json') return say(call.context, JSON.stringify(result, undefined, 2))
  const ended = `Ended the drain of ${drainSubject(scope)}. The calls return within ${lastResortLimits.returnMs / 1000} s.`
  say(call.context, result.WasDrained ? ended : `There is no drain of ${drainSubject(scope)}. "isthmus status" lists the drains.`)
}

async function drain(call: AgentCall<DrainFlags>, scope: DrainScope): Promise<void> {
  const { client, flags, context } = call
  const isJson = flags.format === 'json'
  const print = (text: string) => isJson || say(context, text)
  const { Services } = await doing('draining', client.json('PUT', drainsPath, { body: bodyOf(call, scope) }))
  print(effectsText(Services, scope))
  if (flags.dryRun) return say(context, isJson ? JSON.stringify({ Services }, undefined, 2) : 'Nothing was changed.')
  const ending = `${plainText(endDrainCommand(scope))}${call.sameAgent}`
  print(`Drained ${drainSubject(scope)}. To end the drain: ${ending}`)
  const { Calls, IsComplete } = await awaitIdle(call, scope, print)
  const IsIdle = IsComplete && Calls.length === 0
  if (isJson) say(context, JSON.stringify({ Services, IsIdle, Calls }, undefined, 2))
  if (IsIdle) return void print(`Idle: no call has reached ${drainSubject(scope)}${scope.peer && ' from here'} for 10 s, and none is open.`)
  // Before all reports have arrived, a proxy without one may still send it.
  const rows = Calls.filter(each => IsComplete || each.Reason !== 'unmeasured').map(each => [
    each.Caller || '?',
    each.Service,
    `${each.Rate}`,
    `${each.Open}`,
    each.Text,
  ])
  if (rows.length > 0) print(`\n${table([['CALLER', 'SERVICE', 'CALLS/S', 'OPEN', 'WHY'], ...rows])}`)
  const cause = rows.length > 0 ? 'Calls remain' : 'Not all proxies and servers have reported'
  throw new UserError(`${cause}. The drain stays in effect; repeat the command to wait longer.`, callsRemain)
}

async function awaitIdle({ client, flags }: AgentCall<DrainFlags>, scope: DrainScope, print: (text: string) => void): Promise<DrainCalls> {
  const query = { peer: flags.peer, name: scope.services }
  const beganMs = performance.now()
  for (let printedMs = -Infinity; ; await delay(pollMs)) {
    const found = await doing('reading the remaining calls', client.json('GET', drainCallsPath, { query }))
    const elapsedMs = performance.now() - beganMs
    if ((found.IsComplete && found.Calls.length === 0) || elapsedMs >= (flags.wait ?? defaultWaitMs)) return found
    if (!found.IsComplete || elapsedMs - printedMs < progressMs) continue
    printedMs = elapsedMs
    const sum = (key: 'Rate' | 'Open') => Number(found.Calls.reduce((total, each) => total + each[key], 0).toFixed(1))
    print(`${`${Math.round(elapsedMs / 1000)} s`.padStart(6)}: ${sum('Rate')} calls/s over the last 10 s, ${sum('Open')} open`)
  }
}

function effectsText(services: readonly DrainedService[], { peer }: DrainScope): string {
  const section = (heading: string, rows: readonly DrainedService[]) =>
    rows.length === 0 ? [] : [heading, table(rows.flatMap(effectRows)), '']
  const { tcp = [], requests = [] } = Object.groupBy(services, each => (each.IsTcp ? 'tcp' : 'requests'))
  return [
    ...section('HTTP and gRPC services:', requests),
    ...section('TCP services (only new connections move; open ones stay until their client closes them):', tcp),
    ...(peer === '' ? [] : [`Calls that name the peer, as in SERVICE@${peer}, stay.`]),
  ].join('\n')
}

function effectRows({ Service, MovesTo, StaysFor, RoutedTo, Peers }: DrainedService): string[][] {
  const following = Peers.filter(each => !each.Obstacle).map(each => each.Peer)
  const effects = [
    ...(RoutedTo ? [`routed to ${listed(RoutedTo)}, which must become idle too`] : []),
    ...(MovesTo.length > 0 ? [`moves: this cluster's calls go to ${listed(MovesTo)}`] : []),
    ...(StaysFor.length > 0 ? [`stays: this cluster's calls to ${listed(StaysFor)} have no other healthy target`] : []),
    ...(following.length > 0 ? [`moves: the calls of ${listed(following)}, if they have another target`] : []),
    ...Array.from(
      Map.groupBy(
        Peers.filter(each => each.Obstacle),
        each => each.Obstacle,
      ),
      ([obstacle, peers]) => `stays: the calls of ${listed(peers.map(each => each.Peer))} (${obstacle})`,
    ),
  ]
  if (effects.length === 0) effects.push('no resolver or split uses it now')
  return effects.map((effect, i) => [`  ${i === 0 ? Service : ''}`, effect])
}
