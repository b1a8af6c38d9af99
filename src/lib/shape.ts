/**
 * Converts between zod schemas and Consul's JSON, so that one schema serves both directions. Names are camelCase inside the program and
 * Consul's in JSON (`checkId` <-> `CheckID`, alias `check_id`). The JSON name is derived from the key, including acronyms, unless
 * `withMeta` sets it. wire-form.ts has the types of the JSON.
 *
 * Decoding ignores case and underscores in keys and collects all problems with their paths. Encoding omits an empty `.optional()` member,
 * like Go's omitempty, and always writes one with a `.default()`.
 */
import * as z from 'zod'
import { formatDuration, parseDuration } from './duration.ts'
import { fold } from './text/field.ts'
import type { Wire } from './wire-form.ts'

const acronymList = [
  'id',
  'http',
  'https',
  'tcp',
  'udp',
  'ttl',
  'grpc',
  'sni',
  'tls',
  'jwt',
  'ca',
  'dns',
  'ip',
  'ns',
  'json',
  'os',
  'jwks',
  'uri',
  'url',
  'sds',
  'h2ping',
] as const
const acronyms = new Set<string>(acronymList)
export type Acronym = (typeof acronymList)[number]

/** Derives the JSON name from a key: `checkId` -> `CheckID`, `enforcingConsecutive5xx` -> `EnforcingConsecutive5xx`. */
export function wireName(key: string): string {
  return key
    .split(/(?=[A-Z])/)
    .map(word => (acronyms.has(word.toLowerCase()) ? word.toUpperCase() : word[0]!.toUpperCase() + word.slice(1)))
    .join('')
}

/**
 * Schema of a duration: Go text or nanoseconds in JSON, milliseconds in the program. `print` selects the form in which Consul writes this
 * field. Use it for keys that end in `Ms`, and pass the JSON name as `wire`.
 */
export function duration<Name extends string, Print extends 'text' | 'nanoseconds' = 'text'>(
  wire: Name,
  print?: Print,
): z.ZodNumber & WithMeta<{ wire: Name; duration: NoInfer<Print> }> {
  return withMeta(z.number(), { wire, duration: (print ?? 'text') as Print })
}

/** Marks the type of a schema with its metadata. The member does not exist at run time. */
export interface WithMeta<Meta> {
  readonly '~meta': Meta
}

/** Like `schema.meta(meta)`, but the compiler sees the metadata too. Use it for `wire` and `internal` in the schemas of the HTTP API. */
export function withMeta<S extends z.ZodType, const Meta extends WireMeta>(schema: S, meta: Meta): S & WithMeta<Meta> {
  return schema.meta({ ...(meta as WireMeta) }) as S & WithMeta<Meta>
}

/** Valid base64, in JSON and inside the program. */
export function base64(): z.ZodString {
  return z.string().regex(/^(?:[A-Za-z0-9+/]{4})*(?:[A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?$/, 'is not base64')
}

export interface DecodeIssue {
  /** Path of the value in Consul's names, such as `Checks[0].Interval`; empty for the top level. */
  path: string
  /** Description of the problem, in lower case. */
  message: string
  /** Set if the schema does not know this key. */
  unknownKey?: string
  /** Set if the value is not a valid duration. */
  isOfDuration?: boolean
}

export type Decoded<T> = { ok: true; value: T } | { ok: false; issues: DecodeIssue[] }

interface Codec {
  decode(input: unknown, path: string, issues: DecodeIssue[], weak: Weak): unknown
  encode(value: unknown): unknown
}

/** How lenient a decoder is about the types of values (see `decode`). */
type Weak = 'nothing' | 'blocks' | 'everything'

export interface WireMeta {
  wire?: string
  duration?: 'text' | 'nanoseconds'
  /** Further names accepted on input. */
  aliases?: string[]
  /** The member is written only if it is not empty, like a pointer to a struct in Go. */
  sparse?: boolean
  /** 0 differs from unset and is written, like a pointer to a number in Go. */
  keepsZero?: boolean
  /** Stored and sent between agents, but neither shown nor accepted by the API. */
  internal?: boolean
  /** Returns the schema of an untyped value whose own contents choose it, such as a config entry's kind. Only `withTypedText` asks. */
  schemaOf?: (value: unknown) => z.core.$ZodType | undefined
}

const codecs = new WeakMap<z.core.$ZodType, Codec>()
const uses = new WeakMap<z.core.$ZodType, number>()
const usesBeforeCompiling = 20

/**
 * Decodes Consul's JSON and reports all problems at once. With `weak`, it accepts what Consul accepts in config entries: text for numbers
 * and booleans and the reverse, a single value for a list, and a list of maps for a map. With `blocks`, it tolerates only what HCL leaves
 * ambiguous: a map for a list of maps, and the reverse.
 */
export function decode<S extends z.ZodType>(
  schema: S,
  input: unknown,
  options: { weak?: boolean; blocks?: boolean; ignores?: (key: string, value: unknown, path: string) => boolean } = {},
): Decoded<z.output<S>> {
  const found: DecodeIssue[] = []
  const candidate = codecOf(schema).decode(input, '', found, options.weak ? 'everything' : options.blocks ? 'blocks' : 'nothing')
  const issues = found.filter(
    each => each.unknownKey === undefined || !options.ignores?.(each.unknownKey, unknownValues.get(each), each.path),
  )
  if (issues.length > 0) return { ok: false, issues }
  const result = schema.safeParse(candidate, isRarelyUsed(schema) ? { jitless: true } : undefined)
  if (result.success) return { ok: true, value: result.data }
  return { ok: false, issues: result.error.issues.map(issue => ({ path: wirePath(schema, issue.path), message: issue.message })) }
}

/**
 * True for the first uses of a schema, which skip zod's compiler. zod compiles a parser for each object at its first use, which costs more
 * than it saves for a schema that is used only a few times, such as the configuration's.
 */
function isRarelyUsed(schema: z.core.$ZodType): boolean {
  const count = uses.get(schema) ?? 0
  if (count < usesBeforeCompiling) uses.set(schema, count + 1)
  return count < usesBeforeCompiling
}

/** Encodes a value as Consul's JSON: a plain object for JSON.stringify. */
export function encode<S extends z.ZodType>(schema: S, value: z.output<S>): Wire<S> {
  return codecOf(schema).encode(value) as Wire<S>
}

/** Converts the path of a zod issue: members to their JSON names, keys of maps unchanged. */
function wirePath(schema: z.core.$ZodType, path: readonly PropertyKey[]): string {
  let text = ''
  let at: z.core.$ZodType | undefined = schema
  for (const part of path) {
    const inner: z.core.$ZodType | undefined = at && unwrapped(at)
    if (inner instanceof z.ZodObject) {
      at = inner.shape[String(part)] as z.core.$ZodType | undefined
      text += `${text === '' ? '' : '.'}${(at && metaOf(at).wire) ?? wireName(String(part))}`
    } else {
      at = inner instanceof z.ZodArray ? inner.def.element : inner instanceof z.ZodRecord ? inner.def.valueType : undefined
      text += typeof part === 'number' ? `[${part}]` : `[${JSON.stringify(String(part))}]`
    }
  }
  return text
}

/** Removes optional, nullable, default and similar wrappers. */
export function unwrapped(schema: z.core.$ZodType): z.core.$ZodType {
  if (isWrapper(schema)) return unwrapped(schema.def.innerType)
  if (schema instanceof z.ZodLazy) return unwrapped(schema.def.getter())
  return schema instanceof z.ZodPipe ? unwrapped(schema.def.in) : schema
}

function isWrapper(schema: z.core.$ZodType): schema is z.ZodOptional | z.ZodNullable | z.ZodDefault | z.ZodPrefault | z.ZodReadonly {
  return (
    schema instanceof z.ZodOptional ||
    schema instanceof z.ZodNullable ||
    schema instanceof z.ZodDefault ||
    schema instanceof z.ZodPrefault ||
    schema instanceof z.ZodReadonly
  )
}

function codecOf(schema: z.core.$ZodType): Codec {
  const known = codecs.get(schema)
  if (known) return known
  // The codec is built at its first use: a schema can contain itself, and most members of a large one are never given.
  let built: Codec | undefined
  const codec: Codec = {
    decode: (...args) => (built ??= buildCodec(schema)).decode(...args),
    encode: value => (built ??= buildCodec(schema)).encode(value),
  }
  codecs.set(schema, codec)
  return codec
}

function buildCodec(schema: z.core.$ZodType): Codec {
  const meta = metaOf(schema)
  if (meta.duration) return durationCodec(meta.duration)
  if (schema instanceof z.ZodObject) return objectCodec(schema)
  if (schema instanceof z.ZodArray) return arrayCodec(schema.def.element)
  if (schema instanceof z.ZodRecord) return recordCodec(schema.def.valueType)
  if (schema instanceof z.ZodLazy) return codecOf(schema.def.getter())
  if (isWrapper(schema)) return emptyable(codecOf(schema.def.innerType), schema)
  if (schema instanceof z.ZodPipe) return codecOf(schema.def.in)
  if (schema instanceof z.ZodString) return leaf(weakString)
  if (schema instanceof z.ZodNumber) return leaf(weakNumber)
  if (schema instanceof z.ZodBoolean) return leaf(weakBoolean)
  return leaf(input => input)
}

/** The values of unknown keys. They are kept out of the `DecodeIssue`, which is shown to users, because they may be secrets. */
const unknownValues = new WeakMap<DecodeIssue, unknown>()

function leaf(loosen: (input: unknown) => unknown): Codec {
  return { decode: (input, _path, _issues, weak) => (weak === 'everything' ? loosen(input) : input), encode: value => value }
}

function weakString(input: unknown): unknown {
  if (typeof input === 'boolean') return input ? '1' : '0'
  return typeof input === 'number' ? String(input) : input
}

function weakNumber(input: unknown): unknown {
  if (typeof input === 'boolean') return input ? 1 : 0
  if (typeof input !== 'string') return input
  if (input === '') return 0
  return /^[+-]?\d+(?:\.\d+)?$/.test(input) ? Number(input) : input
}

function weakBoolean(input: unknown): unknown {
  if (typeof input === 'number') return input !== 0
  if (typeof input !== 'string') return input
  if (['1', 't', 'T', 'TRUE', 'true', 'True'].includes(input)) return true
  return ['', '0', 'f', 'F', 'FALSE', 'false', 'False'].includes(input) ? false : input
}

function weakList(input: unknown, weak: Weak): unknown {
  if (weak === 'blocks') return isObject(input) ? [input] : input
  if (weak === 'nothing' || Array.isArray(input)) return input
  return input === '' ? [] : [input]
}

/** HCL writes a block as a list of maps. */
function weakObject(input: unknown, weak: Weak): unknown {
  return weak !== 'nothing' && Array.isArray(input) && input.every(isObject) ? Object.assign({}, ...input) : input
}

/** Consul treats JSON null as absent everywhere. */
function emptyable(inner: Codec, schema: z.core.$ZodType): Codec {
  const nullable = schema instanceof z.ZodNullable
  return {
    decode: (input, path, issues, weak) =>
      input === null ? (nullable ? null : undefined) : input === undefined ? undefined : inner.decode(input, path, issues, weak),
    encode: value => (value === undefined || value === null ? value : inner.encode(value)),
  }
}

function durationCodec(print: 'text' | 'nanoseconds'): Codec {
  return {
    decode(input, path, issues, weak) {
      if (typeof input === 'number') {
        if (weak !== 'blocks' || input === 0 || Math.abs(input) >= 1e6) return nanoseconds(input, path, issues)
        // A number this small in a file was probably meant as seconds.
        issues.push({ path, message: `time: missing unit in duration "${input}"; write "${input}s" for seconds`, isOfDuration: true })
        return undefined
      }
      if (input === '' || input === null) return undefined
      const ms = typeof input === 'string' ? parseDuration(input) : undefined
      if (ms === undefined) issues.push({ path, message: `time: invalid duration ${JSON.stringify(input)}`, isOfDuration: true })
      return ms
    },
    encode: value => (print === 'text' ? formatDuration(value as number) : Math.round((value as number) * 1e6)),
  }
}

/** Go stores whole nanoseconds in 64 bits. */
function nanoseconds(input: number, path: string, issues: DecodeIssue[]): number | undefined {
  if (Math.abs(input) < 2 ** 63) return Math.trunc(input) / 1e6
  issues.push({ path, message: `time: invalid duration ${input}`, isOfDuration: true })
  return undefined
}

function arrayCodec(element: z.core.$ZodType): Codec {
  const inner = codecOf(element)
  return {
    decode(input, path, issues, weak) {
      const list = weakList(input, weak)
      return Array.isArray(list) ? list.map((each, i) => inner.decode(each, `${path}[${i}]`, issues, weak)) : list
    },
    encode: value => (value as unknown[]).map(each => inner.encode(each)),
  }
}

function recordCodec(valueType: z.core.$ZodType): Codec {
  const inner = codecOf(valueType)
  const each = (value: unknown, map: (one: unknown, key: string) => unknown) =>
    Object.fromEntries(Object.entries(value as object).map(([key, one]) => [key, map(one, key)]))
  return {
    decode(given, path, issues, weak) {
      const input = weakObject(given, weak)
      return isObject(input) ? each(input, (one, key) => inner.decode(one, `${path}[${JSON.stringify(key)}]`, issues, weak)) : input
    },
    encode: value => each(value, one => inner.encode(one)),
  }
}

export function publicMembers(schema: z.ZodObject): [string, z.core.$ZodType][] {
  return Object.entries(schema.shape as Record<string, z.core.$ZodType>).filter(([, type]) => !metaOf(type).internal)
}

/** Returns the schemas of an object's members by their folded JSON names and aliases. */
export function memberSchemas(schema: z.ZodObject): Map<string, z.core.$ZodType> {
  return new Map(
    publicMembers(schema).flatMap(([key, type]) => {
      const { wire = key, aliases = [] } = metaOf(type)
      return [wire, ...aliases].map(name => [fold(name), type] as const)
    }),
  )
}

function objectCodec(schema: z.ZodObject): Codec {
  const members = publicMembers(schema).map(([key, type]) => {
    const meta = metaOf(type)
    return {
      key,
      wire: meta.wire ?? wireName(key),
      aliases: meta.aliases ?? [],
      sparse: meta.sparse ?? false,
      optional: isOptional(type) && !meta.keepsZero,
      map: isRecord(type),
      codec: codecOf(type),
    }
  })
  const byName = new Map<string, (typeof members)[number]>()
  for (const member of members) for (const name of [member.wire, ...member.aliases]) byName.set(fold(name), member)
  const loose = schema.def.catchall instanceof z.ZodUnknown
  return {
    decode(given, path, issues, weak) {
      const input = weakObject(given, weak)
      if (!isObject(input)) return input
      const out: Record<string, unknown> = {}
      for (const [name, value] of Object.entries(input)) {
        const member = byName.get(fold(name))
        const at = path === '' ? (member?.wire ?? name) : `${path}.${member?.wire ?? name}`
        if (member) out[member.key] = member.codec.decode(value, at, issues, weak)
        else if (!loose) {
          issues.push({ path: at, message: `unknown key ${JSON.stringify(name)}`, unknownKey: name })
          unknownValues.set(issues.at(-1)!, value)
        }
      }
      return out
    },
    encode(value) {
      const out: Record<string, unknown> = {}
      const source = value as Record<string, unknown>
      for (const member of members) {
        const one = source[member.key]
        if (one === undefined || (member.optional && isEmpty(one, member.map))) continue
        const wire = member.codec.encode(one)
        if (!member.sparse || !isObject(wire) || Object.keys(wire).length > 0) out[member.wire] = wire
      }
      return out
    },
  }
}

/** True for a JSON object; false for lists and null. */
export function isObject(input: unknown): input is Record<string, unknown> {
  return typeof input === 'object' && input !== null && !Array.isArray(input)
}

function isOptional(schema: z.core.$ZodType): boolean {
  if (schema instanceof z.ZodOptional) return true
  return schema instanceof z.ZodNullable || schema instanceof z.ZodReadonly ? isOptional(schema.def.innerType) : false
}

function isRecord(schema: z.core.$ZodType): boolean {
  if (schema instanceof z.ZodRecord) return true
  return schema instanceof z.ZodOptional || schema instanceof z.ZodNullable ? isRecord(schema.def.innerType) : false
}

/** Go's omitempty omits an empty map, but writes an empty struct. */
function isEmpty(value: unknown, map: boolean): boolean {
  if (map && isObject(value)) return Object.keys(value).length === 0
  return value === '' || value === 0 || value === false || value === null || (Array.isArray(value) && value.length === 0)
}

export function metaOf(schema: z.core.$ZodType): WireMeta {
  const own = z.globalRegistry.get(schema) as WireMeta | undefined
  return isWrapper(schema) ? { ...metaOf(schema.def.innerType), ...own } : (own ?? {})
}
