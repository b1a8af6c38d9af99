/** Converts Envoy's messages between their JSON form and their bytes, by the descriptors that the build has compiled (scripts/build-envoy-api.js). */
import { existsSync, readFileSync } from 'node:fs'
import { createFileRegistry, fromBinary, fromJson, toBinary, toJson, type DescMessage, type JsonValue } from '@bufbuild/protobuf'
import { FileDescriptorSetSchema } from '@bufbuild/protobuf/wkt'
import { MeshError } from '../../lib/errors.ts'
import { isObject } from '../../lib/shape.ts'

function readRegistry() {
  // The path differs between the bundled program and this file in the library build.
  const file = ['../../envoy/api.binpb', '../../../envoy/api.binpb']
    .map(each => new URL(each, import.meta.url))
    .find(each => existsSync(each))
  if (file === undefined) throw new MeshError('unavailable', "this installation lacks dist/envoy, Envoy's API: install isthmus again")
  return createFileRegistry(fromBinary(FileDescriptorSetSchema, readFileSync(file), { readUnknownFields: false }))
}

let loaded: ReturnType<typeof readRegistry> | undefined
const registry = () => (loaded ??= readRegistry())

export function schemaOf(typeName: string): DescMessage {
  const schema = registry().getMessage(typeName)
  if (schema === undefined) throw new MeshError('invalid', `${typeName} is not a message type that this agent supports`)
  return schema
}

/** Throws for an unknown member, or a value of the wrong type. Members that are undefined are left out. */
export function bytesOf(typeName: string, json: object): Uint8Array {
  const schema = schemaOf(typeName)
  return toBinary(schema, fromJson(schema, JSON.parse(JSON.stringify(json)) as JsonValue, { registry: registry() }))
}

/**
 * Parses an operator's JSON for an Envoy message, with field names in snake_case or camelCase. An extension that is unknown here, or has
 * newer fields, becomes a TypedStruct, which Envoy parses itself. Throws if the JSON is not a message of this type.
 */
export function readJson(typeName: string, text: string): JsonValue {
  const parsed: unknown = JSON.parse(text)
  if (!isObject(parsed)) throw new Error('it is not an object')
  const { '@type': type = typeName, ...members } = parsed
  if (typeof type !== 'string' || type.split('/').at(-1) !== typeName) throw new Error(`its @type is not type.googleapis.com/${typeName}`)
  return jsonOf(typeName, bytesOf(typeName, withKnownTypes(members, 0) as object))
}

const maxDepth = 50

function withKnownTypes(value: unknown, depth: number): unknown {
  if (depth > maxDepth) throw new Error(`it is nested more than ${maxDepth} levels deep`)
  if (Array.isArray(value)) return value.map(each => withKnownTypes(each, depth + 1))
  if (!isObject(value)) return value
  const { '@type': type_url, ...members } = value
  const inner = () => Object.fromEntries(Object.entries(members).map(([key, each]) => [key, withKnownTypes(each, depth + 1)]))
  if (typeof type_url !== 'string') return inner()
  if (type_url.includes('/google.protobuf.')) return value
  try {
    const known = inner()
    bytesOf(type_url.split('/').at(-1)!, known)
    return { '@type': type_url, ...known }
  } catch (error) {
    // The agent inserts the intentions into the HttpConnectionManager, so it cannot be passed through unparsed.
    if (type_url.endsWith('.HttpConnectionManager')) throw error
    return { '@type': 'type.googleapis.com/xds.type.v3.TypedStruct', type_url, value: members }
  }
}

export function jsonOf(typeName: string, bytes: Uint8Array): JsonValue {
  const schema = schemaOf(typeName)
  return toJson(schema, fromBinary(schema, bytes), { registry: registry(), useProtoFieldName: true })
}
