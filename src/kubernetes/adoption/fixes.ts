/** Builds the commands and advice that Kubernetes events, `check`, `intention suggest` and `preflight` offer as fixes. */
import { shellWord } from '../../lib/text/shell-word.ts'
import { apiGroup } from '../conventions.ts'
import { openPortsAnnotation } from './pod-facts.ts'

export interface Workload {
  namespace: string
  /** The workload's kind and name, such as `deployment/web`. */
  owner: string
}

export function shownWorkload({ namespace, owner }: Workload): string {
  return `${owner} in ${namespace}`
}

/** `ports` must include the ports that are already open, because the patch replaces the whole annotation. */
export function openPortsFix(workload: Workload, ports: readonly number[]): string {
  return annotationFix(workload, openPortsAnnotation, [...new Set(ports)].sort((a, b) => a - b).join(','))
}

export function annotationFix({ namespace, owner }: Workload, name: string, value: string): string {
  if (!hasRollout(owner)) return `recreate ${owner} with the pod annotation ${apiGroup}/${name}: "${value}"`
  const patch = { spec: { template: { metadata: { annotations: { [`${apiGroup}/${name}`]: value } } } } }
  return `kubectl patch ${owner} -n ${namespace} -p ${shellWord(JSON.stringify(patch))}`
}

export function restartFix({ namespace, owner }: Workload): string {
  if (hasRollout(owner)) return `kubectl rollout restart ${owner} -n ${namespace}`
  return owner.startsWith('cronjob/') ? `wait for the next run of ${owner}` : `recreate ${owner}`
}

export function drainFix(hasOwnHook: boolean): string {
  return hasOwnHook
    ? 'Remove the preStop hook of the app, so that it waits for the drain, or keep the app running: lifecycle: { preStop: { sleep: { seconds: 10 } } }'
    : 'Give the pod time for the drain of 10 s: terminationGracePeriodSeconds: 30'
}

function hasRollout(owner: string): boolean {
  return /^(?:deployment|statefulset|daemonset)\//.test(owner)
}
