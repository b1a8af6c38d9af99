/**
 * The routes that ask the proxies of a host, and the route of their answers. A client agent relays them to the server that has its streams.
 */
import * as z from 'zod'
import { buildName } from '../../../../../lib/version.ts'
import { isSameName } from '../../../../../mesh/names/service-name.ts'
import { maxAnswerBytes, EndpointProbe, ProcessLog, logsPath, probePath } from '../../../../../wire/proxies/proxy-queries.ts'
import { proxyKey } from '../../../../../wire/proxies/traffic-report.ts'
import type { AskableProxy } from '../../../../mesh/traffic/proxy-queries.ts'
import { askedNode } from '../../asked-agent.ts'
import { permissions } from '../../needs.ts'
import { json } from '../../reply.ts'
import { type Call, type Route, route, type ServerCall } from '../../route.ts'
import { everythingRead, whyReport } from '../traffic/why.ts'

const timeoutsMs = { probe: 40_000, log: 3000 }

/** The proxy has the egress proxy, the user and the resolver of real calls, which the operator's shell may lack. */
async function probe(call: Call) {
  const { queries, reports } = call.agent.traffic
  const { source, probe: facts } = await whyReport(call)
  const { silent = [] } = reports.read()
  const proxies = queries.on(askedNode(call)).filter(each => !silent.includes(proxyKey(each.node, each.proxyId)))
  // Another service's sidecar may have other settings, so a caller without a sidecar here is stood in for only by those that dial peers.
  const dialsPeers = ({ node, proxyId }: AskableProxy) =>
    call.unfiltered.serviceOf(node, proxyId)?.proxy.upstreams?.some(each => each.destinationPeer)
  const proxy =
    proxies.find(each => isSameName(each.service, source)) ?? proxies.find(dialsPeers) ?? proxies.find(each => each.kind === 'mesh-gateway')
  const testsSize = call.query.has('large-packets')
  const answer =
    proxy && facts && (await queries.ask(proxy, { kind: 'probe', probe: facts, testsSize }, z.array(EndpointProbe), timeoutsMs.probe))
  return json(answer ?? null)
}

async function recentLogs(call: ServerCall) {
  const {
    traffic: { queries },
    logs,
  } = call.agent
  // The sidecars of one process have the same log, so a few stand for all.
  const proxies = [...Map.groupBy(queries.on(askedNode(call)), each => each.kind).values()].flatMap(each => each.slice(0, 16))
  const answers = await Promise.all(proxies.map(each => queries.ask(each, { kind: 'log' }, ProcessLog, timeoutsMs.log)))
  const byProcess = new Map(answers.flatMap(each => (each ? [[`${each.role} ${each.pid}`, each] as const] : [])))
  return json([{ role: 'server', pid: process.pid, version: buildName, lines: logs.recent }, ...byProcess.values()] satisfies ProcessLog[])
}

export const proxyQueryRoutes: Route[] = [
  route('GET', probePath, {
    scope: 'partition',
    needs: permissions(everythingRead),
    what: 'lets a proxy of this host test the endpoints of a call with TLS handshakes; null if none can',
    handler: probe,
    takes: ['source', 'destination', 'peer', 'method', 'path', 'header', 'url', 'large-packets'],
    isLongPoll: true,
  }),
  route('GET', logsPath, {
    // The warnings of proxies have the paths of requests, as a tap does.
    needs: permissions(() => [
      { resource: 'agent', access: 'read', of: 'all' },
      { resource: 'service', access: 'write', of: 'all' },
    ]),
    what: 'returns the recent warnings of the server and of the proxies on this host',
    handler: recentLogs,
    localOnly: 'Permission denied: without ACLs, the logs of proxies are read only over loopback or a unix socket',
  }),
  route('PUT', '/v1/internal/isthmus/answer/:id', {
    scope: 'partition',
    needs: permissions(() => [{ resource: 'service', access: 'write', of: 'any' }]),
    body: 'bytes',
    bodyLimit: maxAnswerBytes,
    takes: ['proxy-node'],
    what: 'a proxy answers a query of its server',
    handler({ agent, params, body }) {
      agent.traffic.queries.answer(params['id'] ?? '', body)
      return json({})
    },
    agentLocal: true,
    relayed: true,
    mayLag: true,
  }),
]
