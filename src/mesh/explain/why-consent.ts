/** The step of `why` that checks whether this cluster's imports allow the caller to call a peer's service. */
import { revokedText } from '../revocation/revocation.ts'
import { advised } from '../../lib/text/advice.ts'
import { importCommand, reopenCommand } from '../authorization/imports.ts'
import type { UpstreamPlan } from '../plan/plan.ts'
import { shown } from '../names/service-name.ts'
import type { WhyStep } from './why-report.ts'
import { provenanceOf, type WhyScene } from './why-scene.ts'

/** Returns the failed step for a target that its peer no longer exports. */
export function endedStep({ resource: { service, peer, shareEndParts } }: UpstreamPlan): WhyStep {
  const { cause, next } = shareEndParts!
  return {
    step: 'import',
    state: 'failed',
    code: 'not-exported',
    text: `${peer} does not export ${service} to us: ${cause}`,
    next,
    isNextForShare: true,
  }
}

/** Returns undefined for a local target, and for a peer to which no `imported-services` entry applies, unless the call is refused. */
export function consentStep(caller: string, plan: UpstreamPlan, scene: WhyScene): WhyStep | undefined {
  const { resource, problem } = plan
  if (problem?.code === 'share-ended') return endedStep(plan)
  const decision = resource.peer === '' ? undefined : scene.importDecision(caller, resource)
  if (decision === undefined) {
    if (problem?.code !== 'not-imported') return undefined
    const text = `a name of isthmus up --dns reaches only what is imported for ${caller}, and ${resource.peer} has no imports`
    return { step: 'import', state: 'failed', code: 'not-imported', text, next: advised`to allow it: ${importCommand(caller, resource)}` }
  }
  const { exception, revocation } = decision
  const entry = `imported-services/${decision.entry}`
  const from = provenanceOf(entry, scene)
  if (problem?.code !== 'not-imported')
    return { step: 'import', state: 'ok', text: `${entry} lets ${caller} call ${shown(resource)}`, from }
  const cause = revocation
    ? `the import of ${shown(resource)} for ${caller} was ${revokedText(revocation)}`
    : `${entry} ${exception ? 'excepts' : 'does not list'} ${caller} for ${shown(resource)}`
  const text = `${cause}, so its proxy refuses the call`
  const command = exception ? reopenCommand(exception) : importCommand(caller, resource)
  return { step: 'import', state: 'failed', code: 'not-imported', text, from, next: advised`to allow it: ${command}` }
}
