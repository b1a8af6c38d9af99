/** Translates the plan of a proxy (its compiled configuration) into xDS resources that make an Envoy behave in the same way. */
import type { Plan } from '../plan/plan.ts'
import { noteSecrets } from './access-logs.ts'
import { Configuration, type Surroundings } from './configuration.ts'
import { addEdgeGateway } from './edge-gateway.ts'
import { addInbound } from './inbound.ts'
import { addMeshGateway } from './mesh-gateway.ts'
import { addOutbound } from './outbound.ts'
import { addRevocations, type Revoked } from './revocations.ts'
import { addTerminatingGateway } from './terminating-gateway.ts'
import { addLeaf, addRoots, type EnvoyKeys } from './tls.ts'

export function translate(plan: Plan, keys: EnvoyKeys, around: Surroundings, before?: Configuration, revoked?: Revoked): Configuration {
  const into = new Configuration(around, noteSecrets(plan) ? undefined : before)
  addLeaf(into, 'leaf', keys.leaf)
  addRoots(into, plan.roots.values())
  if (plan.kind === 'gateway') addMeshGateway(into, plan)
  else if (plan.self.kind === 'terminating-gateway') addTerminatingGateway(into, plan, keys, revoked)
  else if (plan.self.kind !== 'sidecar') addEdgeGateway(into, plan, keys)
  else {
    addInbound(into, plan, revoked !== undefined)
    addOutbound(into, plan)
  }
  addRevocations(into, plan, revoked)
  return into
}
