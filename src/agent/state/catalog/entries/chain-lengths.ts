/**
 * Keeps discovery chains within their length as callers get them, which includes the failover to the default sameness group. A chain that
 * is already too long blocks only the writes that make it longer, so it can be repaired in steps, and access can always be ended.
 */
import { MeshError } from '../../../../lib/errors.ts'
import { chainLimits, type ChainEntries, type MeasuredChain } from '../../../../mesh/routing/discovery-chain-compiler.ts'

type Measured = Extract<MeasuredChain, { ok: true }>

/** Throws if the chain is too long, and longer than before. `entries` include the change, which concerns the entry `changed`. */
export function demandLength(after: Measured, measureBefore: () => MeasuredChain, changed: string, entries: ChainEntries): void {
  if (after.length <= chainLimits.maxLength) return
  const before = measureBefore()
  if (!before.ok) return
  const tooLong = `this change of ${changed} gives the discovery chain ${JSON.stringify(after.chain.serviceName)} more than ${chainLimits.maxLength} characters, the maximum`
  if (after.ownLength > Math.max(chainLimits.maxLength, before.ownLength))
    throw new MeshError('invalid', `${tooLong}; give it fewer routes, splits or failover targets`)
  if (after.length <= before.length) return
  const group = `sameness-group/${entries.defaultGroup?.()?.name}`
  throw new MeshError('invalid', `${tooLong}, because each of its services fails over to all members of ${group}; ${shorteningAdvice}`)
}

export const shorteningAdvice =
  'remove members or DefaultForFailover from the group, or write an empty service-resolver for each service that needs no failover'
