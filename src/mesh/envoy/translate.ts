/** Turns the plan of a proxy into the resources with which an Envoy does the same. */
import type { Plan } from '../plan.ts'
import { Configuration } from './configuration.ts'
import { addInbound } from './inbound.ts'
import { addMeshGateway } from './mesh-gateway.ts'
import { addOutbound } from './outbound.ts'
import { addSecrets, type EnvoyLeaf } from './tls.ts'
import type { TokenSurroundings } from './tokens.ts'

/** Why an Envoy cannot be this proxy; undefined if it can. */
export function envoyProblem({ self: { kind } }: Plan): string | undefined {
  if (kind === 'sidecar' || kind === 'mesh-gateway') return undefined
  return `an Envoy can be a sidecar or a mesh gateway here; for this one, run isthmus gateway --kind ${kind.replace('-gateway', '')}`
}

export function translate(plan: Plan, leaf: EnvoyLeaf, around: TokenSurroundings, before?: Configuration): Configuration {
  const into = new Configuration(before)
  addSecrets(into, leaf, plan.roots.values())
  if (plan.kind === 'gateway') addMeshGateway(into, plan)
  else {
    addInbound(into, plan, around)
    addOutbound(into, plan)
  }
  return into
}
