/** Writes the JSON of a response. Lists that grow with the cluster are encoded element by element, so that a long one can be sent in time slices. */
import { isObject } from '../../../lib/shape.ts'

/** An element that is JSON already. */
export class EncodedJson<Json = unknown> {
  readonly text: string
  /** Tells the compiler the type of the encoded value. It does not exist at run time. */
  declare readonly encoded: Json

  constructor(text: string) {
    this.text = text
  }
}

/** A JSON array, or with `keyOf` an object. It is the value of a reply or a member of that value. The items must not change until it is sent. */
export class LazyList<T = unknown, Json = unknown, Key extends string = never> {
  readonly items: Iterable<T>
  readonly encode: (item: T) => Json
  readonly keyOf: ((item: T) => Key) | undefined

  constructor(items: Iterable<T>, encode: (item: T) => Json, keyOf?: (item: T) => Key) {
    this.items = items
    this.encode = encode
    this.keyOf = keyOf
  }
}

type Lazy<Json, Key> = { encode: (item: never) => Sendable<Json>; keyOf: ((item: never) => Key) | undefined }

/** The values that `jsonChunks` writes as JSON of the given type. */
export type Sendable<Json> = unknown extends Json ? unknown : EncodedJson<Json> | SendableValue<Json>

type SendableValue<Json> = Json extends readonly (infer Element)[]
  ? readonly Sendable<Element>[] | Lazy<Element, never>
  : Json extends object
    ? { readonly [Key in keyof Json]: Sendable<Json[Key]> } | (string extends keyof Json ? Lazy<Json[keyof Json], string> : never)
    : Json

const indent = '    '
/** Length of one chunk of a response, which takes a few milliseconds to encode. */
const chunkLength = 128 * 1024

/** A uint64 for JSON, from its decimal digits. JavaScript numbers are exact only up to 2^53. */
export function uint64(digits: string): number {
  const value = Number(digits)
  return Number.isSafeInteger(value) ? value : (JSON.rawJSON(digits) as unknown as number)
}

/** Encodes a value in chunks. The last chunk is the generator's return value, and all earlier ones are yielded. */
export function* jsonChunks(value: unknown, pretty: boolean): Generator<Buffer, Buffer> {
  const newline = pretty ? '\n' : ''
  const list = listOf(value)
  let text = list ? '' : textOf(value, newline)
  for (const part of list ? partsOf(list, newline) : []) {
    if (text.length >= chunkLength) {
      yield Buffer.from(text)
      text = ''
    }
    text += part
  }
  return Buffer.from(text + newline)
}

type AnyList = LazyList<unknown, unknown, string>

function listOf(value: unknown): AnyList | undefined {
  if (value instanceof LazyList) return value as AnyList
  if (!isObject(value) || !Object.values(value).some(each => each instanceof LazyList)) return undefined
  const keys = Object.keys(value).filter(key => value[key] !== undefined)
  return new LazyList<unknown, unknown, string>(keys, key => value[key as string], String)
}

/** `newline` includes the indentation, and is empty for compact JSON. */
function* partsOf({ items, encode, keyOf }: AnyList, newline: string): Generator<string> {
  const inner = newline && newline + indent
  let comma = ''
  yield keyOf ? '{' : '['
  for (const item of items) {
    const start = comma + inner + (keyOf ? `${JSON.stringify(keyOf(item))}:${newline && ' '}` : '')
    const value = encode(item)
    comma = ','
    if (value instanceof LazyList) {
      yield start
      yield* partsOf(value as AnyList, inner)
    } else yield start + textOf(value, inner)
  }
  yield (comma && newline) + (keyOf ? '}' : ']')
}

function textOf(value: unknown, newline: string): string {
  if (value instanceof EncodedJson) return newline ? textOf(JSON.parse(value.text), newline) : value.text
  return newline ? JSON.stringify(value, undefined, indent).replaceAll('\n', newline) : JSON.stringify(value)
}
