/** The fields of config entries that the forms know, and functions that describe them briefly. Forms copy all other fields unchanged. */
import type { ServiceName } from '../mesh/explain/why-report.ts'
import type { Entry } from '../wire/views/ui-views.ts'
import { isSame, nameText } from './text.ts'

export interface Jwt {
  Providers?: { Name: string; VerifyClaims?: { Path: string[]; Value: string }[] }[]
}

export const headerTests = ['Exact', 'Prefix', 'Suffix', 'Contains', 'Regex'] as const
export type HeaderMatch = { Name: string; Present?: boolean; Invert?: boolean; IgnoreCase?: boolean } & Partial<
  Record<(typeof headerTests)[number], string>
>

export const pathTests = ['PathPrefix', 'PathExact', 'PathRegex'] as const
export type HttpMatch = { Methods?: string[]; Header?: HeaderMatch[]; QueryParam?: HeaderMatch[] } & Partial<
  Record<(typeof pathTests)[number], string>
>

export interface Permission {
  Action: string
  HTTP?: HttpMatch
  JWT?: Jwt
}

export interface Source {
  Name: string
  Peer?: string
  Partition?: string
  SamenessGroup?: string
  Action?: string
  Permissions?: Permission[]
  Description?: string
  ExpiresAt?: string
  Precedence?: number
}

export interface Intentions extends Entry {
  Sources?: Source[]
  JWT?: Jwt
}

export interface Exports extends Entry {
  Services?: { Name: string; Consumers?: Consumer[] }[]
}

/** A consumer has exactly one of these fields. */
export interface Consumer {
  Peer?: string
  Partition?: string
  SamenessGroup?: string
}

/** A service in a peer, a partition or the members of a sameness group. */
export type Party = ServiceName & { group?: string | undefined }

export interface Splitter extends Entry {
  Splits?: { Weight: number; Service?: string; ServiceSubset?: string; Peer?: string; Partition?: string }[]
}

/** Returns one item for each pair of exported service and consumer. `peer`, `partition` or `group` names the consumer. */
export function exportsOf(entry: Exports | null | undefined): Party[] {
  return (entry?.Services ?? []).flatMap(({ Name, Consumers = [] }) =>
    Consumers.flatMap(({ Peer = '', Partition, SamenessGroup: group }) =>
      Peer || Partition || group ? { service: Name, peer: Peer, partition: Partition || undefined, group } : [],
    ),
  )
}

/** Returns the caller of an intention source. `partition` is left unset if the source names `own`, the current partition. */
export function callerOf({ Name, Peer = '', Partition, SamenessGroup: group }: Source, own: string): Party {
  return { service: Name, peer: Peer, partition: Peer || !Partition || isSame(Partition, own) ? undefined : Partition, group }
}

export function partyText(party: Party): string {
  return party.group ? `${party.service} in group ${party.group}` : nameText(party)
}

/** Describes an HTTP match, such as `GET /items*, x-user = a`. The text is empty if every request matches. */
export function matchText({ Methods = [], PathExact, PathPrefix, PathRegex, Header = [], QueryParam = [] }: HttpMatch = {}): string {
  const path = PathExact || (PathPrefix && `${PathPrefix}*`) || (PathRegex && `~ ${PathRegex}`) || ''
  const test = ({ Name, Invert, Exact, Prefix, Suffix, Contains, Regex, IgnoreCase }: HeaderMatch) =>
    `${Invert ? 'not ' : ''}${Name} ${Exact ? `= ${Exact}` : Prefix ? `= ${Prefix}*` : Suffix ? `= *${Suffix}` : Contains ? `= *${Contains}*` : Regex ? `~ ${Regex}` : 'present'}${IgnoreCase ? ' (any case)' : ''}`
  return [`${Methods.join('|')} ${path}`.trim(), ...Header.map(test), ...QueryParam.map(each => `?${test(each)}`)]
    .filter(Boolean)
    .join(', ')
}

export function jwtText(jwt: Jwt | undefined): string {
  return jwt?.Providers?.length ? `JWT of ${jwt.Providers.map(each => each.Name).join(' or ')}` : ''
}

/** Returns the entry as JSON, without the indexes that the store sets. */
export function entryText(entry: Entry | null): string {
  return entry ? JSON.stringify({ ...entry, CreateIndex: undefined, ModifyIndex: undefined }, undefined, 2) : ''
}
