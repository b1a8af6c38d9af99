/** The JSON documents of the admin server: the plan and the certificates of a proxy, without private keys. */
import { X509Certificate } from 'node:crypto'
import { compareText } from '../lib/collections/order.ts'
import type { GatewayRoute } from '../mesh/plan/plan.ts'
import { defaultPartition } from '../mesh/names/partition-name.ts'
import type { Control } from './control/control.ts'

const unlessDefault = (partition: string) => (partition === defaultPartition ? undefined : { partition })

function commonView(control: Control): object {
  const { plan } = control
  return {
    proxyId: plan?.self.proxyId,
    revision: plan?.revision,
    ageSeconds: Number(control.ageSeconds.toFixed(3)),
    agent: control.connected ? 'connected' : control.problem,
    problems: plan?.problems ?? [],
    self: plan?.self,
  }
}

export function sidecarView(control: Control, unbound: readonly string[]): object {
  const { plan } = control
  if (plan?.kind !== 'sidecar') return commonView(control)
  const upstreams = [...plan.upstreams.values()].map(({ name, resource, spiffeIds, trustDomain, endpoints }) => ({
    name,
    listen: resource.listen,
    ...(resource.listen ? { bound: !unbound.includes(name) } : {}),
    protocol: resource.protocol,
    sni: resource.sni,
    trustDomain,
    spiffeIds: [...spiffeIds],
    endpoints,
  }))
  const chains = [...plan.chains.values()].map(({ name, resource }) => ({
    name,
    listen: resource.listen,
    bound: !unbound.includes(name),
    protocol: resource.protocol,
    chain: resource.chain,
    targets: resource.targets,
  }))
  const inbound = plan.authorizer
    .callerRules()
    .map(({ trustDomain, peer, partition }) => ({ trustDomain, peer, ...unlessDefault(partition) }))
  return { ...commonView(control), inbound, upstreams, chains }
}

export function gatewayView(control: Control): object {
  const { plan } = control
  if (plan?.kind !== 'gateway') return commonView(control)
  const rows = (table: ReadonlyMap<string, GatewayRoute>) =>
    [...table.values()].map(({ sni, service, peer, partition, scope, endpoints, upstream }) => ({
      sni,
      service,
      peer,
      ...(partition && { partition }),
      scope,
      endpoints,
      upstream,
    }))
  return { ...commonView(control), wan: rows(plan.wan), lan: plan.lan === plan.wan ? 'the same as wan' : rows(plan.lan) }
}

export function certsView(control: Control): object {
  const { identity, plan } = control
  const leaf = identity && new X509Certificate(identity.certPem)
  const roots = plan ? [...plan.roots.values()].sort((a, b) => compareText(a.peer, b.peer)) : []
  return {
    leaf: leaf && {
      uri: identity.uri,
      serialNumber: leaf.serialNumber.toLowerCase(),
      fingerprint256: leaf.fingerprint256,
      validAfter: new Date(identity.validAfterMs).toISOString(),
      validBefore: new Date(identity.validBeforeMs).toISOString(),
    },
    roots: roots.map(({ trustDomain, peer, exportedPartition, pems }) => ({
      trustDomain,
      peer,
      ...unlessDefault(exportedPartition),
      certificates: pems.length,
    })),
  }
}
