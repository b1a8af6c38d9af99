/** Finds the NetworkPolicies and ResourceQuotas that a workload satisfies today, but not with a sidecar. */
import * as z from 'zod'
import { isSameJson } from '../../lib/collections/same-json.ts'
import { ports as sidecarPorts } from '../conventions.ts'
import { amountOf, type Resources } from '../inject/fit-resources.ts'
import { matches, Selector, type Manifests } from './manifests.ts'
import type { Remark, Workload } from './workloads.ts'

const serverPort = 8501

const peers = z.array(z.object({ podSelector: Selector.optional(), namespaceSelector: Selector.optional() })).default([])
const Port = z.object({
  port: z.union([z.number(), z.string()]).optional(),
  endPort: z.number().optional(),
  protocol: z.string().default('TCP'),
})
const Rule = z.object({ from: peers, to: peers, ports: z.array(Port).default([]) })
type Rule = z.infer<typeof Rule>
const NetworkPolicy = z.object({
  spec: z.object({
    podSelector: Selector.prefault({}),
    policyTypes: z.array(z.string()).optional(),
    ingress: z.array(Rule).default([]),
    egress: z.array(Rule).default([]),
  }),
})

const amounts = z.record(z.string(), z.coerce.string())
export const ResourceQuota = z.object({
  spec: z.object({ hard: amounts.default({}) }),
  status: z.object({ used: amounts.optional() }).optional(),
})
const bounds = amounts.optional()
const Limit = z.object({ type: z.string(), min: bounds, max: bounds, default: bounds, maxLimitRequestRatio: bounds })
export const LimitRange = z.object({ spec: z.object({ limits: z.array(Limit) }) })

function covers({ ports }: Rule, wanted: number): boolean {
  const includes = ({ port = wanted, endPort, protocol }: z.infer<typeof Port>) =>
    protocol === 'TCP' && wanted >= Number(port) && wanted <= Number(endPort ?? port)
  return ports.length === 0 || ports.some(includes)
}

/** NetworkPolicies are additive, so a rule needs no change if another rule opens the sidecar's port to the same pods. */
function lacksSidecarPort(rule: Rule, all: readonly Rule[], side: 'from' | 'to'): boolean {
  const isForPods = rule[side].length === 0 || rule[side].some(each => each.podSelector ?? each.namespaceSelector)
  const isForApps = rule.ports.some(
    ({ port, protocol }) => protocol === 'TCP' && ![53, 5353, serverPort, sidecarPorts.probes].includes(Number(port)),
  )
  const isAsWide = (other: Rule) => other[side].length === 0 || isSameJson(other[side], rule[side])
  return isForPods && isForApps && !all.some(other => covers(other, sidecarPorts.public) && isAsWide(other))
}

export function networkRemarks({ namespace, labels }: Workload, manifests: Manifests, meshNamespace: string): Remark[] {
  const policies = manifests.of('NetworkPolicy', NetworkPolicy, namespace).filter(({ spec }) => matches(spec.podSelector, labels))
  const limiting = (type: string) =>
    policies.filter(({ spec }) => (spec.policyTypes ?? ['Ingress', spec.egress.length > 0 ? 'Egress' : '']).includes(type))
  const [ofIngress, ofEgress] = [limiting('Ingress'), limiting('Egress')]
  const [ingress, egress] = [ofIngress.flatMap(({ spec }) => spec.ingress), ofEgress.flatMap(({ spec }) => spec.egress)]
  const remarks: Remark[] = []
  const Next = `add { port: ${sidecarPorts.public} } to the ports of that rule`
  for (const { metadata, spec } of ofIngress)
    if (spec.ingress.some(rule => lacksSidecarPort(rule, ingress, 'from')))
      remarks.push({
        State: 'failed',
        Text: `the NetworkPolicy ${metadata.name} admits callers only to the app's ports, but sidecars call port ${sidecarPorts.public}`,
        Next,
      })
  for (const { metadata, spec } of ofEgress)
    if (spec.egress.some(rule => lacksSidecarPort(rule, egress, 'to')))
      remarks.push({
        State: 'warning',
        Text: `the NetworkPolicy ${metadata.name} allows calls only to some ports, but a pod in the mesh is called at port ${sidecarPorts.public}`,
        Next,
      })
  const ofServers = { 'kubernetes.io/metadata.name': meshNamespace }
  const reachesServers = (rule: Rule) =>
    covers(rule, serverPort) &&
    (rule.to.length === 0 || rule.to.some(each => each.namespaceSelector && matches(each.namespaceSelector, ofServers)))
  if (ofEgress.length > 0 && !egress.some(reachesServers))
    remarks.push({
      State: 'failed',
      Text: `the NetworkPolicy ${ofEgress[0]!.metadata.name} keeps the sidecar from reaching the servers, so the pod would not start`,
      Next: `add the egress rule { to: [{ namespaceSelector: { matchLabels: { kubernetes.io/metadata.name: ${meshNamespace} } } }], ports: [{ port: ${serverPort} }] }`,
    })
  return remarks
}

/**
 * `sidecars` lists the resources of each sidecar that the namespace gains. A quota's usage is known only if the manifest is the output of
 * `kubectl get`, which includes the status.
 */
export function quotaRemarks(namespace: string, sidecars: readonly Resources[], manifests: Manifests): Remark[] {
  return manifests.of('ResourceQuota', ResourceQuota, namespace).flatMap(({ metadata, spec, status }) =>
    Object.entries(spec.hard).flatMap(([key, hard]): Remark[] => {
      const [, kind = 'requests', name] = /^(?:(requests|limits)\.)?(cpu|memory)$/.exec(key) ?? []
      const added = sidecars.reduce((sum, each) => sum + amountOf(each[kind as keyof Resources]?.[name!] ?? 0), 0)
      const used = status?.used?.[key]
      const exceeds = amountOf(used ?? 0) + added > amountOf(hard)
      if (added === 0 || (used !== undefined && !exceeds)) return []
      const amount = name === 'cpu' ? `${Math.round(added * 1000)}m` : `${Math.ceil(added / 2 ** 20)}Mi`
      const Text = `the sidecars add ${amount} to ${key}, which the ResourceQuota ${metadata.name} limits to ${hard}${used ? `, with ${used} in use` : ''}`
      return [
        {
          State: exceeds ? 'failed' : 'warning',
          Text,
          Next: `raise the quota by ${amount}, or lower the pod annotation isthmus.mesh/sidecar-proxy-${name}-${kind.slice(0, -1)}`,
        },
      ]
    }),
  )
}
