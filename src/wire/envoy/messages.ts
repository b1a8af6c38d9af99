/** Converts Envoy's messages between their JSON form and their bytes, by the descriptors that the build has compiled (scripts/build-envoy-api.js). */
import { existsSync, readFileSync } from 'node:fs'
import { createFileRegistry, fromBinary, fromJson, toBinary, toJson, type DescMessage, type JsonValue } from '@bufbuild/protobuf'
import { FileDescriptorSetSchema } from '@bufbuild/protobuf/wkt'
import { MeshError } from '../../lib/errors.ts'

function readRegistry() {
  // From the bundled program, and from this file in the library.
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
  if (schema === undefined) throw new MeshError('invalid', `${typeName} is no message that this agent knows`)
  return schema
}

/** Throws for an unknown member, or a value of the wrong type. Members that are undefined are left out. */
export function bytesOf(typeName: string, json: object): Uint8Array {
  const schema = schemaOf(typeName)
  return toBinary(schema, fromJson(schema, JSON.parse(JSON.stringify(json)) as JsonValue, { registry: registry() }))
}

export function jsonOf(typeName: string, bytes: Uint8Array): JsonValue {
  const schema = schemaOf(typeName)
  return toJson(schema, fromBinary(schema, bytes), { registry: registry(), useProtoFieldName: true })
}
