/**
 * Restricts what another host may register at this agent without `node:write`. The agent and the proxies of its host can reach apps on
 * loopback, and must not do so on the registrant's behalf, so they may connect only to the address that the request came from.
 */
import { isIP } from 'node:net'
import { hostOfUrl, splitHostPort } from '../../../../../lib/net/address.ts'
import { MeshError } from '../../../../../lib/errors.ts'
import { isOwnAddress, isSameAddress } from '../../../../../lib/net/own-addresses.ts'
import { isObject } from '../../../../../lib/shape.ts'
import type { CheckDefinition } from '../../../../../mesh/catalog/check.ts'
import { isScriptCheck } from '../../../../../mesh/catalog/registration.ts'
import type { NodeService } from '../../../../../mesh/catalog/service.ts'
import { dialAddress, type Sidecar } from '../../../../../mesh/catalog/sidecar-service.ts'
import { registrantOf, withAddressMark, type Registrant } from '../../registrant.ts'
import type { LocalCall } from '../../route.ts'
import { writeNode } from './registration-permissions.ts'

/**
 * Returns the instance and checks to store. Throws `permission-denied` if they would make this host connect to any address but the
 * registrant's.
 */
export function confineInstance(call: LocalCall, { service: given, checks }: Sidecar): Sidecar {
  const { nodeName, advertiseAddr } = call.agent.config
  const registrant = registrantOf(call, nodeName)
  const service = withAddressMark(given, advertiseAddr, registrant)
  if (registrant.hasNodeWrite || registrant.isLocal) return { service, checks }
  const isHere = service.kind === 'connect-proxy' && (service.address === '' || isOwnAddress(service.address))
  const problem = isHere && problemOfSidecar(service, registrant, call)
  if (problem) refuse(call, registrant, `its sidecar would run on the agent's host with ${problem}; set Address to where the sidecar runs`)
  // The TCP check of a sidecar on this host is safe, because the agent has chosen its port.
  const isOfListener = (check: CheckDefinition) =>
    isHere && check.tcp === dialAddress(service, advertiseAddr) && hasOnly(check, ['name', 'tcp', 'intervalMs'])
  return {
    service: service.kind && !isHere ? { ...service, runsElsewhere: true } : service,
    checks: checks.map(check => (isOfListener(check) ? check : confineCheck(call, check))),
  }
}

/**
 * Restricts a check to the registrant's address. IP addresses are verified here; host names and redirects are verified each time the check
 * runs.
 */
export function confineCheck(call: LocalCall, check: CheckDefinition): CheckDefinition {
  const registrant = registrantOf(call, call.agent.config.nodeName)
  if (registrant.hasNodeWrite || registrant.isLocal) return check
  if (isScriptCheck(check)) refuse(call, registrant, "its check would run a program on the agent's host; use an HTTP or TTL check")
  for (const host of hostsOf(check)) {
    const mayLeadThere =
      isIP(host) === 0 ? !['', 'localhost'].includes(host) && registrant.address !== '' : isSameAddress(host, registrant.address)
    if (!mayLeadThere)
      refuse(
        call,
        registrant,
        `its check would connect to ${host || 'localhost'}; use the address that the request comes from, or a TTL check`,
      )
  }
  return { ...check, confinedTo: registrant.address }
}

function hostsOf({ http, tcp, udp, grpc, h2ping }: CheckDefinition): string[] {
  const hosts = [tcp, udp, grpc?.split('/')[0], h2ping].flatMap(each => splitHostPort(each ?? '')?.host ?? [])
  return http && URL.canParse(http) ? [hostOfUrl(http), ...hosts] : hosts
}

/**
 * Returns what makes a sidecar unsafe to run on this host, if anything. Fields are allowlisted, so that a new field is refused by default.
 */
function problemOfSidecar({ proxy, port = 0, socketPath }: NodeService, { address }: Registrant, { agent }: LocalCall): string | undefined {
  const { localServiceAddress = '127.0.0.1', mode, ...rest } = proxy
  if (!isSameAddress(localServiceAddress, address)) return `the app at ${localServiceAddress}`
  if (socketPath || !agent.localAgent.isSidecarPort(port)) return 'a port or socket that the agent has not chosen'
  const isPlain =
    mode !== 'transparent' && hasOnly(rest, ['destinationServiceName', 'destinationServiceId', 'localServicePort', 'meshGateway'])
  return isPlain ? undefined : 'upstreams, exposed paths or other settings'
}

/** Whether all fields outside `allowed` are empty. Consul's clients send empty values for unset fields. */
function hasOnly(members: object, allowed: readonly string[]): boolean {
  const isEmpty = (value: unknown): boolean => !value || (Array.isArray(value) ? value.length === 0 : isObject(value) && hasOnly(value, []))
  return Object.entries(members).every(([name, value]) => allowed.includes(name) || isEmpty(value))
}

function refuse({ caller, agent }: LocalCall, { address }: Registrant, problem: string): never {
  const { message } = caller.refusal([writeNode(agent.config.nodeName)])!
  const from = address ? `another host (${address})` : 'a proxy, which hides its address'
  throw new MeshError('permission-denied', `${message}, which this registration needs: it comes from ${from}, and ${problem}`)
}
