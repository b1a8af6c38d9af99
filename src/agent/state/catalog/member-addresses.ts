/**
 * Virtual addresses for the plain names of services that run only in other members of the default sameness group. Such an address is that
 * of the member's service with 254 as its first byte. It has no record of its own, so it is limited and pruned with the member's address.
 */
import { membersOfGroup } from '../../../mesh/config/sameness-group.ts'
import { isSameName, nameKey } from '../../../mesh/names/service-name.ts'
import { readTogether } from './tables/read-set.ts'
import { addressOf, maxOffset, offsetOf } from './tables/reservation-table.ts'
import type { Tables } from './tables/tables.ts'
import type { Reading } from './tables/topics.ts'

const prefix = '254.'
const blockSize = 2 ** 24

/**
 * Returns the address of a name in this partition or in a peer. A plain name without an address gets it from the first member that exports
 * it, or else from its ports.
 */
export function addressOfName(
  tables: Pick<Tables, 'virtualIp' | 'virtualPorts' | 'defaultGroup' | 'partitionName'>,
  service: string,
  peer: string,
): Reading<string | undefined> {
  const own = tables.virtualIp(service, peer)
  if (own.value !== undefined || peer !== '') return own
  return readTogether(reads => {
    reads.read(own)
    for (const member of membersOfGroup(reads.read(tables.defaultGroup()), tables.partitionName)) {
      const address = member.peer && reads.read(tables.virtualIp(service, member.peer))
      if (address) return memberAddress(address)
    }
    return reads.read(tables.virtualPorts()).find(each => each.name === nameKey(service))?.addresses[0]
  })
}

export function memberAddress(ofPeer: string): string {
  return ofPeer.replace(/^\d+\./, prefix)
}

/**
 * Returns the plain name that an address stands for. It reads the reservations, so the address keeps working when its member stops exporting
 * the service. If the addresses of two services differ only in their first byte, the address stands for neither.
 */
export function serviceAtMemberAddress({ reservations }: Pick<Tables, 'reservations'>, address: string): Reading<string | undefined> {
  return readTogether(reads => {
    const services: string[] = []
    for (let offset = offsetOf(address) % blockSize; address.startsWith(prefix) && offset <= maxOffset; offset += blockSize) {
      const reserved = reads.read(reservations.at(addressOf(offset)))
      if (reserved?.peer) services.push(reserved.service)
    }
    return services.every(each => isSameName(each, services[0]!)) ? services[0] : undefined
  })
}
