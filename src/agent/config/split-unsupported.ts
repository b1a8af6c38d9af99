/** Splits the keys of a file into those that are supported and those that are accepted without effect, and explains the latter. */
import * as z from 'zod'
import { isObject, wireName } from '../../lib/shape.ts'
import type { KeyNotes, Role } from './noted.ts'

type Settings = Record<string, unknown>

export interface Divided {
  served: Settings
  /**
   * The settings that match the `unserved` schema. A block that only this schema has is copied whole, and decoding it reports unknown keys.
   */
  unserved: Settings
  /** For each role, one warning per key that is set but has no effect. */
  notes: Record<Role, string[]>
}

const roles: readonly Role[] = ['server', 'client']

export function splitUnsupported(file: Settings, served: z.ZodObject, unserved: z.ZodObject, path = ''): Divided {
  const out: Divided = { served: {}, unserved: {}, notes: { server: [], client: [] } }
  const note = (more: (role: Role) => string[]) => roles.forEach(role => out.notes[role].push(...more(role)))
  for (const [key, value] of Object.entries(file)) {
    const member = memberOf(unserved, key)
    const name = path === '' ? key : `${path}.${key}`
    const servedMember = memberOf(served, key)
    const servedBlock = blockOf(servedMember)
    const block = blockOf(member)
    if (!member) {
      out.served[key] = isMap(servedMember) ? oneMap(value) : value
      if (servedMember) note(role => notesOf(value, servedMember, name, role))
    } else if (!servedBlock || !block) {
      out.unserved[key] = value
      note(role => notesOf(value, member, name, role))
    } else {
      const parts = [value]
        .flat()
        .map(each =>
          isObject(each)
            ? splitUnsupported(each, servedBlock, block, name)
            : { served: each, unserved: {}, notes: { server: [], client: [] } },
        )
      out.served[key] = oneMap(Array.isArray(value) ? parts.map(each => each.served) : parts[0]!.served)
      out.unserved[key] = parts.map(each => each.unserved)
      note(role => parts.flatMap(each => each.notes[role]))
    }
  }
  return out
}

function notesOf(value: unknown, schema: z.core.$ZodType, name: string, role: Role): string[] {
  if (value === null || value === undefined) return []
  const { note, always, ...byRole } = keyNotesOf(schema)
  const text = byRole[role] ?? note
  if (text !== undefined) return text === '' || isSame(value, always) ? [] : [`${name} has no meaning here: ${text}`]
  const block = blockOf(schema)
  if (!block) return []
  return [value].flat().flatMap(each =>
    isObject(each)
      ? Object.entries(each).flatMap(([key, one]) => {
          const member = memberOf(block, key)
          return member ? notesOf(one, member, `${name}.${key}`, role) : []
        })
      : [],
  )
}

/** Merges a block that HCL repeats into one map, so that it has the same shape as in other files. */
function oneMap(value: unknown): unknown {
  return Array.isArray(value) && value.every(isObject) ? Object.assign({}, ...value) : value
}

function isMap(schema: z.core.$ZodType | undefined): boolean {
  return schema !== undefined && (isWrapper(schema) ? isMap(schema.def.innerType) : schema instanceof z.ZodRecord)
}

/** Compares a value with the one that needs no warning. Ignores case, and treats an empty string as unset. */
function isSame(value: unknown, always: unknown): boolean {
  return value === '' || (typeof value === 'string' && typeof always === 'string' ? value.toLowerCase() === always : value === always)
}

function keyNotesOf(schema: z.core.$ZodType): KeyNotes {
  const { note, server, client, always } = (z.globalRegistry.get(schema) ?? {}) as KeyNotes
  if ((note ?? server ?? client) !== undefined) return { note, server, client, always }
  return isWrapper(schema) ? keyNotesOf(schema.def.innerType) : {}
}

export function memberOf(schema: z.ZodObject, key: string): z.core.$ZodType | undefined {
  const folded = fold(key)
  const name = Object.keys(schema.shape).find(each => fold(wireOf(schema.shape[each] as z.core.$ZodType) ?? each) === folded)
  return name === undefined ? undefined : (schema.shape[name] as z.core.$ZodType)
}

function wireOf(schema: z.core.$ZodType): string | undefined {
  const own = z.globalRegistry.get(schema) as { wire?: string } | undefined
  return own?.wire ?? (isWrapper(schema) ? wireOf(schema.def.innerType) : undefined)
}

function blockOf(schema: z.core.$ZodType | undefined): z.ZodObject | undefined {
  if (schema === undefined) return undefined
  return isWrapper(schema) ? blockOf(schema.def.innerType) : schema instanceof z.ZodObject ? schema : undefined
}

function isWrapper(schema: z.core.$ZodType): schema is z.ZodOptional | z.ZodDefault | z.ZodPrefault {
  return schema instanceof z.ZodOptional || schema instanceof z.ZodDefault || schema instanceof z.ZodPrefault
}

function fold(name: string): string {
  return name.toLowerCase().replaceAll('_', '')
}

/** Converts a key path to the spelling of a file, such as `HTTPConfig.UseCache` to `http_config.use_cache`. */
export function fileKey(path: string): string {
  return path
    .replaceAll('GRPCTLS', 'GRPC_TLS')
    .replaceAll(/([A-Z])([A-Z][a-z])/g, '$1_$2')
    .replaceAll(/([a-z0-9])([A-Z])/g, '$1_$2')
    .toLowerCase()
}

/** The keys of a block as a file spells them. */
export function fileKeys(schema: z.ZodObject): string[] {
  return Object.entries(schema.shape).map(([key, member]) => fileKey(wireOf(member as z.core.$ZodType) ?? wireName(key)))
}
