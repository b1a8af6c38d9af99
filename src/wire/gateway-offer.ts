/**
 * The field that an isthmus acceptor adds to its server addresses, for a dialer that has shown the mark of freshness.ts: where its mesh gateways take
 * reverse sessions, and which way its calls to the dialer go. The input is untrusted.
 */
import { BinaryReader, BinaryWriter, WireType } from '@bufbuild/protobuf/wire'
import * as z from 'zod'
import { splitHostPort } from '../lib/net/address.ts'
import { maxReverseGateways, peerWays, type GatewayOffer } from '../mesh/peering/peer-way.ts'
import type { PeeringServerAddresses } from './gen/peering.ts'

/** Far from Consul's field numbers. Its content is JSON. */
const offerTag = (1000 << 3) | WireType.LengthDelimited
const maxBytes = 16_384

const Offer = z.object({
  gateways: z.array(z.string().refine(text => Boolean(splitHostPort(text)?.host))).max(maxReverseGateways),
  way: z.enum(peerWays),
})

export function withOffer(addresses: PeeringServerAddresses, offer: GatewayOffer): PeeringServerAddresses {
  return { ...addresses, _unknownFields: { [offerTag]: [new BinaryWriter().string(JSON.stringify(offer)).finish()] } }
}

/** Undefined if there is none, or none that can be read. */
export function offerOf({ _unknownFields: fields }: PeeringServerAddresses): GatewayOffer | undefined {
  const raw = fields?.[offerTag]?.at(-1)
  if (raw === undefined || raw.length > maxBytes) return undefined
  try {
    return Offer.parse(JSON.parse(new BinaryReader(raw).string()))
  } catch {
    return undefined
  }
}
