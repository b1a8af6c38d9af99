/** `isthmus why`: explains a call step by step from the agent's data, and with --live also tests it. */
import type { Command } from 'commander'
import type { AgentClient } from '../../../../api-client/client.ts'
import { doing } from '../../../../api-client/errors.ts'
import { decode } from '../../../../lib/shape.ts'
import { shellWord } from '../../../../lib/text/shell-word.ts'
import { UserError } from '../../../../lib/user-error.ts'
import { parseUrl } from '../../../../mesh/explain/edge-admission.ts'
import { WhyReport } from '../../../../mesh/explain/why-report.ts'
import type { Problem } from '../../../../mesh/diagnostics/traffic-summary.ts'
import { agentCommand, checkFormat, collectTexts, say, withFormat } from '../../../command.ts'
import type { CliContext } from '../../../context.ts'
import { warnOfDetached } from '../../../detached-proxies.ts'
import { completeSummary } from '../top/top.ts'
import { doubtForeignAnswer, probe } from './probe.ts'
import { probeAsProxy } from './proxy-probe.ts'
import { probeText, reportText, recentLines } from './text.ts'
import { problemsOfCall } from '../../../../mesh/diagnostics/problem-kinds.ts'

interface Flags {
  header?: string[]
  peer?: string
  live?: boolean
  format: string
}

/** Long enough to find a proxy that hangs. In a large cluster, some reports may still be missing then. */
const recentWaitMs = 15_000

export function registerWhy(program: Command, context: CliContext): void {
  const command = agentCommand<Flags>(program, 'why', 'Explain step by step what happens to a call', context, async call => {
    const { flags, client } = call
    const format = checkFormat(flags.format)
    const url = urlQuestionOf(call.args)
    const query = { path: '', ...(url ?? questionOf(call.args)), peer: flags.peer, header: flags.header }
    const asking = client.json('GET', '/v1/isthmus/why', { query })
    const answer = await doing('asking why', asking)
    const decoded = decode(WhyReport, answer, { ignores: () => true })
    if (!decoded.ok)
      throw new UserError(`this version cannot read the response of ${client.address}: unexpected ${decoded.issues[0]!.path}`)
    const path = url ? (parseUrl(url.url)?.target ?? '/') : query.path
    const [probed, recent] = flags.live
      ? await Promise.all([
          probe(decoded.value, path, flags.header ?? [], client, facts => probeAsProxy(client, query, facts)),
          recentProblems(client, decoded.value),
        ])
      : []
    const live = probed && doubtForeignAnswer(probed, recent!)
    const json = live === undefined ? answer : { ...answer, Live: { ...live, recent } }
    say(context, format === 'json' ? JSON.stringify(json, undefined, 2) : reportText(decoded.value, call))
    for (const [name, partition, service] of call.args.slice(0, 2).map(each => /^([\w-]+)\/([\w-]+)$/.exec(each) ?? []))
      if (name) context.stderr.write(`Note: a service of the partition ${partition} is written ${partition}/default/${service}\n`)
    const host = url ? undefined : /^[\w-]+(?:\.[\w-]+)+$/.exec(decoded.value.destination)?.[0]
    if (host && decoded.value.verdict === 'unreachable') context.stderr.write(`Note: a host name is written as a URL: http://${host}/\n`)
    await warnOfDetached(call, [decoded.value.source, decoded.value.destination])
    if (format === 'json') return
    if (live !== undefined) return say(context, `\n${probeText(live, recent)}`)
    const { verdict, next, probe: facts, source } = decoded.value
    const failures = verdict === 'deny' || verdict === 'unreachable' ? [] : await recentProblems(client, decoded.value)
    if (failures.length > 0) say(context, recentLines(failures).join('\n'))
    const where = facts?.isFromPod ? 'in the pod of a server' : `on the host of the sidecar of ${source}`
    if (verdict === 'allow' && next === undefined && facts !== undefined && (!url || facts.isFromPod))
      say(context, `next: if the call fails nevertheless, test it with --live, ${where}`)
    else if (verdict === 'unknown' && facts !== undefined)
      say(context, `next: to test the network, add --live ${where}, or run isthmus check`)
  })
  // Allow unknown options, so that a quoted `->` between the names is accepted. `questionOf` rejects other words that begin with a dash.
  withFormat(command.allowUnknownOption())
    .argument(
      '[call...]',
      'SRC DST[@PEER] [METHOD PATH]; SRC@PEER is a caller from a peer; PARTITION/default/NAME is in another partition; or SRC [METHOD] URL, with a mesh name or virtual address, with a Kubernetes Service or pod, or for a gateway',
    )
    .option('--header <name:value>', 'a header of the request; repeatable', collectTexts)
    .option('--peer <peer>', 'peer of the destination; same as DST@PEER')
    .option(
      '--live',
      "also send the request through the source's sidecar and compare the result; run it on the host of that sidecar, or in Kubernetes in a server's pod",
    )
}

/**
 * Returns the problems that this cluster's proxies report for calls between these services. They show faults that a test request cannot,
 * such as a caller that speaks TLS to an HTTP service.
 */
async function recentProblems(client: AgentClient, report: WhyReport): Promise<Problem[]> {
  const answer = await completeSummary(client, { limit: 1000 }, recentWaitMs).catch(() => undefined)
  return problemsOfCall(answer?.summary.problems ?? [], report)
}

/** Parses `edge https://shop/x`, with an optional method before or after the URL. Returns undefined if no argument is a URL. */
function urlQuestionOf([source, ...rest]: readonly string[]): { source: string; url: string; method: string } | undefined {
  const url = rest.find(each => /^[a-z]+:\/\//i.test(each))
  if (source === undefined || url === undefined) return undefined
  const [method = 'GET', ...more] = rest.filter(each => each !== url && each !== '->')
  if (more.length > 0 || !/^[a-z]+$/i.test(method)) throw new UserError('With a URL, write: isthmus why SRC [METHOD] URL')
  return { source, url, method: method.toUpperCase() }
}

/** Parses `web -> api GET /x`, in one or several arguments, with or without the arrow. */
export function questionOf(args: readonly string[]): { source: string; destination: string; method: string; path: string } {
  const words = args
    .flatMap(each => (each.includes('->') && each !== '->' ? each.split(/\s*->\s*|\s+/) : each.split(/\s+/)))
    .filter(each => each !== '' && each !== '->')
  if (words.includes('-'))
    throw new UserError('The shell took `->` for a redirection and created an empty file; write: isthmus why web api')
  const unknown = words.find(each => each.startsWith('-'))
  if (unknown !== undefined) throw new UserError(`error: unknown option '${unknown}'`)
  const [source, destination, method = 'GET', path = '/', ...more] = words
  if (source === undefined || destination === undefined || more.length > 0) {
    const usage = 'Missing source or destination: isthmus why SRC DST[@PEER] [METHOD PATH]'
    const isOne = source !== undefined && destination === undefined
    throw new UserError(isOne ? `${usage}\nFor all that may call ${source}: isthmus intention match ${shellWord(source)}` : usage)
  }
  if (!path.startsWith('/') && path !== '*') throw new UserError(`${JSON.stringify(path)} is not a path: it must begin with a slash`)
  return { source, destination, method: method.toUpperCase(), path }
}
