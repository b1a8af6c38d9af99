/**
 * The response of GET /v1/isthmus/status, and the words in which `isthmus status` and the web UI both show it. The browser's bundle contains
 * this file, so it may import only types.
 */
import type { Peering, PeeringState } from '../../mesh/peering/peering.ts'
import type { AppRow } from '../sharing/apps.ts'
import type { ImportRow } from '../sharing/imports.ts'
import type { ResolvedName } from '../sharing/resolved-name.ts'
import type { ShareRow } from '../sharing/shares.ts'
import type { TrafficView } from './ui-views.ts'

export const statusPath = '/v1/isthmus/status'

export type StatusProblem = TrafficView['Problems'][number]

/** A GET returns a list of `AgentProblem`: the problems that only the asked agent knows. The default severity is `warning`. */
export const agentProblemsPath = '/v1/isthmus/agent-problems'
/** A POST makes the asked agent call its webhooks, and returns an `AgentProblem` for each that fails. */
export const notifyTestPath = '/v1/isthmus/notify-test'
export type AgentProblem = Pick<StatusProblem, 'Text' | 'Advice' | 'Commands'> & Partial<Pick<StatusProblem, 'Severity'>>

interface Called {
  /** The last successful call in RFC 3339, up to two minutes early. Empty if none is recorded. */
  LastCall: string
}

export type ShareStatus = ShareRow & Called
export interface ImportStatus extends ImportRow, Called {
  /** The addresses of the callers' upstreams for the service. */
  Listen: string[]
  /** The same ports for a browser, if the service speaks HTTP. */
  URLs?: string[] | undefined
  /** The mesh name, if the programs of a host with `up --dns` can call it. */
  Name?: string | undefined
}

/** Lists all ways to reach an import, for display. */
export function importAddresses({ Listen, URLs = [], Name, Hosts }: ImportStatus): string[] {
  return [...Listen, ...URLs, ...(Name ? [Name] : []), ...Hosts]
}

/** A peer or a guest. `LastCall` is its last call to any local service. */
export interface PartnerStatus extends Called {
  Name: string
  /** A guest has no connection to report. `absent` means that shares or imports name a peer that does not exist. */
  State: 'connected' | 'disconnected' | 'invited' | 'connecting' | 'held' | 'ended' | 'guest' | 'absent'
  /** The version that the partner last stated. Absent for guests, and for a peer that states none, such as Consul. */
  Version?: string | undefined
  /** The operator's own note, such as a contact. */
  Note?: string | undefined
  /** Set while connected: whether each side has accepted the other's CA roots. */
  IsTrusted?: boolean
  Shares: ShareStatus[]
  Imports: ImportStatus[]
  /** The partner's credentials that expire. Shares and imports have their own times. */
  Expiries: { What: string; At: string }[]
  Problems: StatusProblem[]
  /** The warnings of `isthmus peering read`, and the shared services that are missing. The problems cover both. */
  Warnings: string[]
}

export interface Status {
  Name: string
  Time: string
  /** The version of the leading server. */
  Version: string
  Partners: PartnerStatus[]
  /** The apps of `share --app`. */
  Apps: AppRow[]
  /** The names whose service-defaults list ports. Absent if there are none. The ports of imported hosts are in the imports. */
  VirtualPorts?: Pick<ResolvedName, 'Name' | 'Ports'>[] | undefined
  /** The problems that concern no single partner. */
  Problems: StatusProblem[]
}

const states: Record<PeeringState, PartnerStatus['State']> = {
  UNDEFINED: 'connecting',
  PENDING: 'invited',
  ESTABLISHING: 'connecting',
  ACTIVE: 'connected',
  FAILING: 'disconnected',
  DELETING: 'ended',
  TERMINATED: 'ended',
}

export function partnerStateOf({ state, isGuest, hold }: Pick<Peering, 'state' | 'isGuest' | 'hold'>): PartnerStatus['State'] {
  if (hold && states[state] !== 'ended') return 'held'
  return isGuest && state === 'ACTIVE' ? 'guest' : states[state]
}

export const partnerStateTexts: Record<PartnerStatus['State'], string> = {
  connected: 'connected',
  disconnected: 'not connected',
  invited: 'invited',
  connecting: 'connecting',
  held: 'held',
  ended: 'ended',
  guest: 'guest',
  absent: 'no peering',
}

/** Counts outages and warnings separately, as in `no problems, 1 warning`. */
export function problemCounts(problems: readonly Pick<StatusProblem, 'Severity'>[]): string {
  const critical = problems.filter(each => each.Severity === 'critical').length
  const warnings = problems.length - critical
  return `${countText(critical, 'problem')}${warnings > 0 ? `, ${countText(warnings, 'warning')}` : ''}`
}

export function countText(count: number, noun: string): string {
  return `${count || 'no'} ${noun}${count === 1 ? '' : 's'}`
}

/** Says what the caller of a share may do now. */
export function shareAccessText({ State, Access, Exported, Limits, Suspension, IsRevoked }: ShareRow): string {
  if (Suspension) return `${Suspension.Text}; ${Suspension.Advice}`
  if (State === 'expired' || State === 'denied') return IsRevoked ? 'revoked' : State
  const access = State === 'audited' ? 'open: the denial is only audited' : Access
  return [!Exported && 'not exported', access, Limits].filter(Boolean).join('; ')
}
