/** Turns a list of closed calls into revocations that leave the other calls open. */
import { isSameJson } from '../../lib/collections/same-json.ts'
import { type Call, type Calls, callsOf, closes, covers, coversAnyCase, type Revocation, widestFirst } from './revocation.ts'

interface Outcome {
  closed: readonly Revocation[]
  /** The calls that must stay open. They become exceptions of the wildcards that cover them. */
  open: readonly Call[]
  /** The calls that the command has named. */
  named?: readonly Calls[]
  /** Selects the calls that get a revocation of their own, even within a wider one. */
  isSeparate?: (call: Call) => boolean
}

/** All calls must be of one kind. A call gets no revocation of its own if a wider one already says the same about it. */
export function revocationsOf({ closed, open, named = [], isSeparate }: Outcome): Revocation[] {
  const keyOf = ({ service }: Calls) => (service.endsWith('*') ? '*' : service)
  const sorted = open.toSorted(widestFirst)
  const openByService = Map.groupBy(sorted, keyOf)
  const made = new Map<string, Revocation[]>()
  for (const call of closed.toSorted(widestFirst)) {
    const wider = [...new Set(['*', keyOf(call)])].flatMap(key => made.get(key) ?? []).findLast(each => closes(each, call))
    if (wider && !isSeparate?.(call) && isSameJson(wider.former, call.former) && wider.isOverriding === call.isOverriding) continue
    const except: Calls[] = []
    for (const each of keyOf(call) === '*' ? sorted : (openByService.get(call.service) ?? []))
      if (coversAnyCase(call, each) && !except.some(other => covers(other, each))) except.push(callsOf(each))
    const scope = named.filter(each => coversAnyCase(each, call)).sort(widestFirst)[0]
    const revocation = { ...call, ...(except.length > 0 && { except }), ...(scope && !covers(call, scope) && { scope: callsOf(scope) }) }
    made.set(keyOf(call), [...(made.get(keyOf(call)) ?? []), revocation])
  }
  return [...made.values()].flat()
}
