/** The fields of config entries that the forms know, and functions that describe them briefly. Forms copy all other fields unchanged. */
import type { ServiceName } from '../mesh/explain/why-report.ts'
import type { Entry } from '../wire/ui-views.ts'
import { isSame } from './text.ts'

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

/** A consumer has either `Peer` or `Partition`. */
export interface Consumer {
  Peer?: string
  Partition?: string
}

export interface Splitter extends Entry {
  Splits?: { Weight: number; Service?: string; ServiceSubset?: string; Peer?: string; Partition?: string }[]
}

/** Returns one item for each pair of exported service and consumer. `peer` and `partition` name the consumer. */
export function exportsOf(entry: Exports | null | undefined): ServiceName[] {
  return (entry?.Services ?? []).flatMap(({ Name, Consumers = [] }) =>
    Consumers.flatMap(({ Peer = '', Partition }) =>
      Peer || Partition ? { service: Name, peer: Peer, partition: Partition || undefined } : [],
    ),
  )
}

/** Returns the caller of an intention source. `partition` is left unset if the source names `own`, the current partition. */
export function callerOf({ Name, Peer = '', Partition }: Source, own: string): ServiceName {
  return { service: Name, peer: Peer, partition: Peer || !Partition || isSame(Partition, own) ? undefined : Partition }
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
