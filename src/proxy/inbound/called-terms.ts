/** Finds the terms of the name that a partner has called, at the service that the call was routed to (mesh/authorization/called-name.ts). */
import { changedKeys } from '../../lib/collections/map-versions.ts'
import type { CallerRule, Decision, Principal } from '../../mesh/authorization/authorize.ts'
import type { CalledAs } from '../../mesh/authorization/called-header.ts'
import type { TokenReader } from '../../mesh/authorization/jwt.ts'
import type { HttpFacts } from '../../mesh/match/http-facts.ts'
import type { SidecarBinding } from '../control/binding.ts'

/** A gateway may still use a route after its target has learnt of the removal, so the terms stay this long. */
const formerTermsMs = 10_000

/** The decision for a call that needs a JWT by intentions which have not arrived yet. */
export const unknownTerms: Decision = { allow: false, reason: 'identity', rule: '' }

export class CalledTerms {
  #binding: SidecarBinding | undefined
  /** For each name that has left the plan: the last binding that had it. */
  readonly #former = new Map<string, { binding: SidecarBinding; untilMs: number }>()

  update(binding: SidecarBinding): void {
    const [before, nowMs] = [this.#binding, performance.now()]
    this.#binding = binding
    for (const [name, { untilMs }] of this.#former) if (untilMs < nowMs) this.#former.delete(name)
    for (const name of changedKeys(before?.plan.calledNames, binding.plan.calledNames))
      if (!binding.plan.calledNames.has(name)) this.#former.set(name, { binding: before!, untilMs: nowMs + formerTermsMs })
  }

  /** Returns the binding that has the intentions of the name, and the keys for their JWTs. */
  bindingOf(name: string): SidecarBinding | undefined {
    if (this.#binding?.plan.calledNames.has(name)) return this.#binding
    const former = this.#former.get(name)
    return former && performance.now() <= former.untilMs ? former.binding : undefined
  }

  /** Returns undefined if the name has no intention for the caller. */
  ruleOf({ name }: CalledAs, caller: Principal | undefined): CallerRule | undefined {
    if (caller?.identity.kind !== 'service') return undefined
    return this.bindingOf(name)?.plan.calledNames.get(name)!.ruleOf(caller.peer, caller.identity.service)
  }

  /** Returns the decision of the name's intention if it refuses the request, or the connection if there is no request. */
  refusal(called: CalledAs, caller: Principal | undefined, request?: HttpFacts, tokens?: TokenReader): Decision | undefined {
    if (called.duty === 'quota') return undefined
    const decision = this.ruleOf(called, caller)?.authorize(request && beforeRewrite(request, called), tokens)
    return decision?.allow ? undefined : decision
  }
}

function beforeRewrite(request: HttpFacts, { target }: CalledAs): HttpFacts {
  if (target === undefined || target === request.target) return request
  const { method, headers, authority } = request
  return { method, path: target.split('?', 1)[0]!, target, headers, ...(authority !== undefined && { authority }) }
}
