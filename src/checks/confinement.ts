/**
 * A check that was registered from another host is "confined": it may connect only to that host. Every probe must call `permittedHost`
 * before it connects.
 */
import { once } from 'node:events'
import { systemResolver } from '../lib/dial/resolver.ts'
import { isOwnAddress, isSameAddress } from '../lib/net/own-addresses.ts'
import { shortageOf } from './resource-shortage.ts'
import type { CheckDefinition } from '../mesh/catalog/check.ts'

/**
 * Returns the host to connect to. For a confined check, the result is an IP address, so that a second DNS lookup cannot lead to another
 * host.
 */
export async function permittedHost({ confinedTo }: CheckDefinition, host: string, over: AbortSignal): Promise<string> {
  if (confinedTo === undefined) return host
  // A name that does not resolve gets the same error as a forbidden one. Otherwise the output would reveal which names exist in this host's
  // network.
  const resolved = systemResolver.resolve(host).catch((error: unknown) => {
    if (shortageOf(error) !== undefined) throw error
    return []
  })
  const addresses = await Promise.race([resolved, once(over, 'abort').then(() => [])])
  over.throwIfAborted()
  if (!isOwnAddress(confinedTo) && addresses.some(each => isSameAddress(each, confinedTo))) return confinedTo
  throw new Error(
    `not permitted: this check was registered from ${confinedTo || 'another host'} without node:write, so it cannot connect to ${host}; ` +
      'point it at the address that registers it, or register it with node:write',
  )
}
