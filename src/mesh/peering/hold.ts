/**
 * A hold keeps a cluster or guest from the access of its name until the operator confirms it. A held peering has no stream, and the CA
 * roots of its cluster are not stored, so no proxy accepts that cluster. agent/mesh/peering/name-owners.ts decides on holds.
 */
import { type AdviceText, advised, isthmus } from '../../lib/text/advice.ts'
import { statedName } from './partner-meta.ts'
import type { Peering } from './peering.ts'

type Held = Pick<Peering, 'name' | 'hold' | 'remote'>

/** Returns why a peering is held, as a clause. */
export function holdCause(peering: Held): string {
  return peering.hold === 'misnamed'
    ? `the cluster that has accepted its invitation calls itself ${statedName(peering)}, which is another partner`
    : 'the shares and imports of that name belong to another cluster or a former guest'
}

/** Returns the command that releases a hold, and the step for a wrong partner. */
export function holdAdvice(peering: Held): AdviceText {
  const { name, hold } = peering
  return hold === 'misnamed'
    ? advised`If it is the right one: ${isthmus`peering update --name ${name} --calls-itself=${statedName(peering)}`}; otherwise send ${name} a new invitation: ${isthmus`invite ${name} --renew`}`
    : advised`If the new partner is to have them: ${isthmus`peering update --name ${name} --inherit`}; otherwise: ${isthmus`peering delete --name ${name}`}`
}

export function holdText(peering: Held): AdviceText {
  return advised`${peering.name} is held, because ${holdCause(peering)}. ${holdAdvice(peering)}`
}
