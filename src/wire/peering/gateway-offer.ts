/**
 * The field that an isthmus acceptor adds to its server addresses when the dialer is also isthmus. It lists the addresses at which the
 * acceptor's mesh gateways accept reverse sessions (connections that a gateway behind NAT opens to receive calls). It also says whether the
 * acceptor's calls to the dialer go directly or over such sessions. The input is untrusted.
 */
import { BinaryReader, BinaryWriter, WireType } from '@bufbuild/protobuf/wire'
import * as z from 'zod'
import { splitHostPort } from '../../lib/net/address.ts'
import { maxReverseGateways, peerWays, type GatewayOffer } from '../../mesh/peering/peer-way.ts'
import type { PeeringServerAddresses } from '../gen/peering.ts'

/** The field number is far from Consul's. The field's content is JSON. */
const offerTag = (1000 << 3) | WireType.LengthDelimited
const maxBytes = 16_384

const Offer = z.object({
  gateways: z.array(z.string().refine(text => Boolean(splitHostPort(text)?.host))).max(maxReverseGateways),
  way: z.enum(peerWays),
})

export function withOffer(addresses: PeeringServerAddresses, offer: GatewayOffer): PeeringServerAddresses {
  return { ...addresses, _unknownFields: { [offerTag]: [new BinaryWriter().string(JSON.stringify(offer)).finish()] } }
}

/** Returns the offer in a message, or undefined if it is absent or invalid. */
export function offerOf({ _unknownFields: fields }: PeeringServerAddresses): GatewayOffer | undefined {
  const raw = fields?.[offerTag]?.at(-1)
  if (raw === undefined || raw.length > maxBytes) return undefined
  try {
    return Offer.parse(JSON.parse(new BinaryReader(raw).string()))
  } catch {
    return undefined
  }
}
