/**
 * Actions and information about the agent process: reload, leave, the log as a stream, the host. There is no gossip: a join succeeds only
 * for the address of this agent itself.
 */
import { cpus, freemem, hostname, platform, release, totalmem, uptime } from 'node:os'
import { statfsSync } from 'node:fs'
import { splitHostPort } from '../../../../../lib/net/address.ts'
import { multiError, MeshError } from '../../../../../lib/errors.ts'
import { isAtLeast, logLevel, logText, parseLogLine } from '../../../../../lib/log.ts'
import { defaultPartition } from '../../../../../mesh/names/partition-name.ts'
import { accessHeaders } from '../../../../../wire/sharing/access-report.ts'
import { isProxyNode } from '../../../../state/catalog/liveness-check.ts'
import { accessAfterLeave, dismissHolders } from '../../../../operations/access/nodes.ts'
import { reportOf } from '../../../../operations/access/report.ts'
import { badRequest } from '../../errors.ts'
import { httpLimits } from '../../limits.ts'
import { empty, json, noteHeader, type RawReply } from '../../reply.ts'
import { type Route, route, type LocalCall, type Call } from '../../route.ts'
import { serverPort } from '../operator/status.ts'
import { needsNothing, ownNode, permission } from '../../needs.ts'

async function reload(call: LocalCall) {
  const { refused, notes } = await call.agent.lifecycle.reload()
  // As in Consul, a fully successful reload has no response body.
  return Object.keys(refused).length === 0 ? empty(noteHeader(notes)) : json({ NotRegistered: refused }, noteHeader(notes))
}

/** Sends the response first, so that the client gets it before the agent stops. */
function leave(call: LocalCall): RawReply {
  return {
    kind: 'stream',
    status: 200,
    headers: { 'Content-Length': '0', Connection: 'close' },
    start(response) {
      response.once('close', () => call.agent.lifecycle.leave())
      response.end()
    },
  }
}

/** Consul's default gossip ports. They are accepted so that scripts that join this agent at these ports keep working. */
const gossipPorts = new Set([8301, 8302])

function join(call: LocalCall): RawReply {
  const { host, port } = splitHostPort(call.rest) ?? { host: call.rest, port: serverPort(call) }
  const own = host === call.agent.config.advertiseAddr || host === '127.0.0.1'
  if (own && (port === serverPort(call) || gossipPorts.has(port))) return empty()
  throw new MeshError(
    'invalid',
    multiError([`Failed to join ${call.rest}: this agent does not gossip; join clusters with a peering (isthmus peering generate-token)`]),
  )
}

/** Removes a lost node with its services and checks. Does nothing for this agent's own node; refuses external nodes. */
async function forceLeave(call: Call): Promise<RawReply> {
  const { nodeName, datacenter, partition } = call.agent.config
  if (call.rest === '') throw badRequest('Missing node name')
  const suffix = `.${datacenter}`
  const name = call.rest.endsWith(suffix) ? call.rest.slice(0, -suffix.length) : call.rest
  // `?wan` applies only to servers, because Consul's WAN pool has no client agents.
  if (call.query.has('wan') && call.agent.roster.isClient(name))
    throw new MeshError('invalid', `agent: No node found with name '${call.rest}' among the servers; leave out -wan`)
  const open = await accessAfterLeave(call, name)
  const isRemoved =
    (await call.agent.roster.forceLeave(name, call.query.has('prune'))) ||
    (await removeAgentless(call, name)) ||
    // The node may be this server or a former one. Servers are nodes of the default partition.
    (partition === defaultPartition && (name === nodeName || (await call.agent.localAgent?.removeNode(name))))
  if ((await dismissHolders(call, name)) || isRemoved) return empty(accessHeaders(reportOf(0, [], name === nodeName ? [] : await open())))
  const isExternal = call.agent.tables.node(name).value !== undefined
  const help = isExternal ? '; it is an external node: remove it with PUT /v1/catalog/deregister' : ''
  throw new MeshError('invalid', `agent: No node found with name '${call.rest}'${help}`)
}

async function removeAgentless({ agent, unfiltered }: Call, name: string): Promise<boolean> {
  const node = unfiltered.node(name).value
  if (node && isProxyNode(node)) await agent.catalog.deregister({ node: name })
  return (await agent.lostProxies.forget(name)) || (node !== undefined && isProxyNode(node))
}

function monitor(call: LocalCall): RawReply {
  const asked = call.query.get('loglevel')
  const least = logLevel(asked === '' ? 'info' : asked)
  if (least === undefined) throw badRequest(`Unknown log level: ${asked}`)
  const raw = call.query.has('logjson')
  return {
    kind: 'stream',
    status: 200,
    headers: { 'Content-Type': raw ? 'application/json' : 'text/plain; charset=utf-8' },
    start(response) {
      const watching = call.agent.logs.listen(line => {
        const parsed = parseLogLine(line)
        if (!parsed || !isAtLeast(parsed.level, least)) return
        // A client that reads too slowly misses lines; logging never waits for it.
        if (response.writableLength < httpLimits.streamBufferBytes) response.write(raw ? line : logText(parsed))
      }, least)
      response.once('close', () => watching.close())
      if (response.destroyed) watching.close()
    },
  }
}

const nanoseconds = 1_000_000n

function host() {
  const total = totalmem()
  const free = freemem()
  return json({
    Memory: { total, available: free, used: total - free, usedPercent: ((total - free) / total) * 100, free },
    CPU: cpus().map(({ model, speed }, cpu) => ({ cpu, modelName: model, mhz: speed, cores: 1 })),
    Host: { hostname: hostname(), uptime: Math.floor(uptime()), os: platform(), kernelVersion: release(), platform: platform() },
    Disk: disk(),
    CollectionTime: Number(BigInt(Date.now()) * nanoseconds),
    Errors: null,
  })
}

function disk(): unknown {
  try {
    const { blocks, bsize, bfree, bavail } = statfsSync('/')
    return { path: '/', total: blocks * bsize, free: bavail * bsize, used: (blocks - bfree) * bsize }
  } catch {
    return null
  }
}

export const agentLifecycleRoutes: Route[] = [
  route('PUT', '/v1/agent/reload', {
    needs: permission('agent', 'write', ownNode),
    withoutServer: 'meanwhile, the user of the agent can reload it by a signal: kill -HUP PID, or systemctl reload UNIT',
    what: 'reloads the configuration',
    handler: reload,
    agentLocal: true,
  }),
  route('PUT', '/v1/agent/leave', {
    needs: permission('agent', 'write', ownNode),
    what: 'shuts this agent down gracefully',
    handler: leave,
    agentLocal: true,
  }),
  route('PUT', '/v1/agent/join/*', {
    needs: permission('agent', 'write', ownNode),
    takes: ['wan'],
    what: 'succeeds only for the address of this agent: there is no gossip',
    handler: join,
    agentLocal: true,
  }),
  route('PUT', '/v1/agent/force-leave/*', {
    scope: 'partition',
    needs: permission('operator', 'write'),
    takes: ['prune'],
    what: 'removes a lost node with its services and checks',
    handler: forceLeave,
    agentLocal: true,
    relayed: true,
  }),
  route('GET', '/v1/agent/monitor', {
    needs: permission('agent', 'read', ownNode),
    takes: ['loglevel', 'logjson'],
    what: 'streams the log of this agent; ?loglevel=, ?logjson',
    handler: monitor,
    agentLocal: true,
    plain: true,
  }),
  route('GET', '/v1/agent/host', {
    needs: permission('operator', 'read'),
    what: 'returns information about the host of this agent',
    handler: host,
    agentLocal: true,
  }),
  route('GET', '/debug/pprof/*', {
    needs: needsNothing('the endpoint does not exist'),
    what: 'not available: always 404',
    handler: () => empty({}, 404),
    agentLocal: true,
    unregistered: true,
  }),
]
