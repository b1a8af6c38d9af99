/**
 * The rules for mesh names, the service names under which pods are registered: which names are valid, how a name is derived from a
 * workload, and the qualified form that only one namespace can use.
 */
import { hash } from 'node:crypto'
import { MeshError } from '../lib/errors.ts'
import type { PodTemplate } from './api/objects.ts'

/**
 * The marker separates name and namespace in a qualified name. A qualified name must be valid in a URL and as the name of a custom
 * resource. The marker is not "--", because that separates the service from the rest of a catalog node's name (see `nodeName`).
 */
const marker = '-in-ns-'
const maxLength = 63
const hashLength = 32

/**
 * Returns the reason why a pod cannot have this name, or undefined. Some names are reserved: a service's token may also write
 * NAME-sidecar-proxy, and a mesh gateway acts on behalf of the callers of peers.
 */
export function nameProblem(name: string): string | undefined {
  if (!/^[a-z0-9](?:[a-z0-9_-]{0,61}[a-z0-9])?$/.test(name))
    return `${JSON.stringify(name)} is not a service name; use up to 63 lowercase letters, digits, "-" and "_"`
  return /^(?:consul|mesh-gateway)$|-sidecar-proxy$/.test(name) ? `the service name ${name} is reserved; choose another` : undefined
}

export function checkServiceName(name: string): void {
  const problem = nameProblem(name)
  if (problem !== undefined) throw new MeshError('invalid', problem)
}

/**
 * Returns a name that only this namespace can use, such as `cache-in-ns-staging`. It is deterministic, so it stays the same across restarts.
 */
export function qualifiedName(name: string, namespace: string): string {
  const suffix = marker + labelOf(namespace)
  const room = maxLength - suffix.length
  const isPlain = name.length <= room && /^[a-z0-9]+(?:-[a-z0-9]+)*$/.test(name) && (name + marker).indexOf(marker) === name.length
  return (isPlain ? name : `${name.replaceAll(/[^a-z0-9]/g, '').slice(0, room - 9)}x${hash('sha256', name).slice(0, 8)}`) + suffix
}

/** Strips the namespace from a qualified name, and returns any other name unchanged. A name that was hashed is not recovered. */
export function plainName(name: string): string {
  return name.split(marker)[0]!
}

export function isQualifiedForAnother(name: string, namespace: string): boolean {
  const at = name.indexOf(marker)
  return at >= 0 && name.slice(at + marker.length) !== labelOf(namespace)
}

/**
 * Returns the part of a qualified name that identifies the namespace: the namespace itself, or its hash. A namespace at least as long as a
 * hash is always hashed, so that it cannot be named to match the hash of another namespace.
 */
function labelOf(namespace: string): string {
  const isPlain = namespace.length < hashLength && !/--|(?:^|-)sidecar-proxy$/.test(namespace)
  return isPlain ? namespace : hash('sha256', namespace).slice(0, hashLength)
}

/** Returns the name of the pod's Deployment, StatefulSet, CronJob or other owner, or the pod's own name if it has no owner. */
export function workloadOf({ metadata = {} }: PodTemplate): string | undefined {
  const owner = metadata.ownerReferences?.find(each => each.controller)
  if (!owner) return metadata.name ?? metadata.generateName?.replace(/-+$/, '')
  // Strip generated suffixes: a CronJob appends the scheduled minute to a Job's name, and a Deployment a template hash to a ReplicaSet's.
  if (owner.kind === 'Job') return owner.name.replace(/-\d{8,}$/, '')
  const revision = Object.entries(metadata.labels ?? {}).find(([key]) => key.endsWith('pod-template-hash'))?.[1]
  return revision && owner.name.endsWith(`-${revision}`) ? owner.name.slice(0, -revision.length - 1) : owner.name
}
