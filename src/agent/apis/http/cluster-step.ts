/**
 * The part of a host's operation that needs the cluster's data (agent/operations/apps/README.md). A server runs it directly. A client agent sends it to
 * a server with the caller's token, so that it is authorized and audited there.
 */
import { setTimeout as delay } from 'node:timers/promises'
import type * as z from 'zod'
import { MeshError } from '../../../lib/errors.ts'
import { advised, isthmus } from '../../../lib/text/advice.ts'
import { tryParseJson } from '../../../lib/text/try-parse-json.ts'
import { ProxyConfig } from '../../../mesh/catalog/service.ts'
import { isSameName, sidecarId } from '../../../mesh/names/service-name.ts'
import { isXdsClient } from '../../../wire/snapshots/proxy-capabilities.ts'
import type { RoutePattern, ResponseOf } from '../../../wire/api/api.ts'
import { definitionOf } from '../../operations/apps/managed-services.ts'
import { proxyStreams } from '../../mesh/traffic/confirm-change.ts'
import { partsOf } from '../../operations/access/sharing-source.ts'
import { askedNode } from './asked-agent.ts'
import { registerServicePermissions } from './endpoints/catalog/registration-permissions.ts'
import { badRequest } from './errors.ts'
import { registrantOf } from './registrant.ts'
import { json } from './reply.ts'
import { type Call, type Route, type LocalCall, type RouteOptions, type CommonCall, isAtServer } from './route.ts'
import type { CommonParts } from './parts.ts'

export interface ClusterStep<Input, Output> {
  run(call: LocalCall, input: Input): Promise<Output>
  /** The route at which a server runs the step for client agents. */
  route: Route
}

type StepPath = Extract<RoutePattern<'PUT'>, `/v1/internal/isthmus/${'app' | 'port'}${'' | `-${string}`}`>

export function clusterStep<Path extends StepPath, Input extends object>(
  path: Path,
  described: Pick<RouteOptions<CommonParts>, 'what' | 'needs'>,
  schema: z.ZodType<Input>,
  step: (call: Call, input: Input) => Promise<ResponseOf<'PUT', Path>>,
): ClusterStep<Input, ResponseOf<'PUT', Path>> {
  const runHere = async (call: Call, input: Input) => {
    await call.unfiltered.catchUp()
    return step(call, input).catch((error: unknown) => {
      // `invalid` has the status 500, which a client agent could not tell from a failure with an unknown outcome.
      throw error instanceof MeshError && error.code === 'invalid' ? badRequest(error.message) : error
    })
  }
  const handler = async (call: CommonCall) => {
    // Client agents do not relay this route, so nobody can skip the checks on the host.
    if (call.origin.kind !== 'node' || !isAtServer(call)) throw badRequest('only client agents use this route')
    const { data } = schema.safeParse(tryParseJson(call.body.toString()))
    if (data === undefined) throw badRequest('Request decode failed: upgrade the client agent and its servers to the same release')
    return json(await runHere(call, data))
  }
  return {
    run: (call, input) =>
      isAtServer(call) ? runHere(call, input) : (call.agent.askServer!(path, call.token, input) as ReturnType<typeof step>),
    route: { method: 'PUT', path, ...described, scope: 'partition', body: 'bytes', agentLocal: true, handler },
  }
}

/** Demands what a registration of the service needs at this agent. From another host that includes `node:write`, as in remote-registration.ts. */
export function demandRegistration(call: LocalCall, name: string): void {
  const { localAgent, config } = call.agent
  const definition = definitionOf(name, ProxyConfig.parse({ localServicePort: 1 }))
  call.caller.demandAll(registerServicePermissions(definition, localAgent, config.nodeName))
  if (!registrantOf(call, config.nodeName).isLocal) call.caller.demand('node', 'write', config.nodeName)
}

/** Makes `block_endpoints` for the separate writes apply to the operation that combines them. */
export function blockedWith(...paths: string[]): Route['isBlocked'] {
  return prefixes => prefixes.some(prefix => paths.some(path => path.startsWith(prefix)))
}

async function sidecarStreams(call: Call, service: string) {
  const { streams } = await proxyStreams(partsOf(call), { services: [service], meshGateways: false, revision: 0 })
  return streams.filter(each => isSameName(each.node, askedNode(call)) && each.proxyId === sidecarId(service))
}

const connectMs = 20_000

/** Waits until the service's sidecar on the asking node is connected. Its health check also passes if another program has its port. */
export async function demandConnectedSidecar(call: Call, service: string): Promise<void> {
  for (const beganMs = performance.now(); performance.now() - beganMs < connectMs && !call.signal.aborted; await delay(100))
    if ((await sidecarStreams(call, service)).length > 0) return
  const port = call.unfiltered.serviceOf(askedNode(call), sidecarId(service))?.port
  throw new MeshError(
    'conflict',
    `The sidecar of ${service} is not connected, so nothing was changed. Another program may have its port ${port}; the sidecar's log has the cause.`,
  )
}

/** Throws if the service's sidecar on the asking node is an Envoy. */
export async function refuseEnvoy(call: Call, service: string, consequence: string): Promise<void> {
  const own = await sidecarStreams(call, service)
  if (own.length === 0 || own.some(each => !isXdsClient(each.capabilities))) return
  throw new MeshError(
    'conflict',
    advised`The sidecar of ${service} is an Envoy, which ${consequence}. Nothing was changed. Replace it with "${isthmus`sidecar --all`}".`,
  )
}
