/**
 * The field that an isthmus exporter adds to its list of services, for a peer that has asked for it (freshness.ts): the terms of that peer's shares.
 * The list is acknowledged and covered by digests, so the terms are, too. The input is untrusted.
 */
import { BinaryReader, BinaryWriter, WireType } from '@bufbuild/protobuf/wire'
import { Terms, termsLimits } from '../../mesh/sharing/terms.ts'
import type { ExportedServiceList } from '../gen/peerstream.ts'

/** The field number is far from Consul's. The field's content is JSON. */
const termsTag = (1000 << 3) | WireType.LengthDelimited

export function withTerms(list: ExportedServiceList, json: string | undefined): ExportedServiceList {
  return json === undefined ? list : { ...list, _unknownFields: { [termsTag]: [new BinaryWriter().string(json).finish()] } }
}

/** Returns the terms in a list, or undefined if they are absent or invalid. The list itself is accepted either way. */
export function termsOf({ _unknownFields: fields }: ExportedServiceList): Terms | undefined {
  const raw = fields?.[termsTag]?.at(-1)
  if (raw === undefined || raw.length > termsLimits.bytes) return undefined
  try {
    return Terms.parse(JSON.parse(new BinaryReader(raw).string()))
  } catch {
    return undefined
  }
}
