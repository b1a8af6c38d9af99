/** Saves and restores snapshots. The model returns to the backup, and the output of the restore must name all access that returns. */
import { probeRules } from './changes.ts'
import { count, violation } from './journal.ts'
import { ImportRule, PinRule, storedRulesOf, type Rule, type Terms } from './policy.ts'
import type { Site } from './site.ts'
import { evict, workloadsOf, type Workload } from './workloads.ts'

interface Backup {
  terms: Map<Rule, Terms | undefined>
  workloads: Workload[]
}

const latest = new Map<Site, Backup>()

export async function save(site: Site): Promise<void> {
  await site.runUntilDone('snapshot save backup.tgz')
  latest.set(site, { terms: new Map(storedRulesOf(site).map(each => [each, each.stored])), workloads: workloadsOf(site) })
}

export function savedTerms(rule: Rule): Terms | undefined {
  return latest.get(rule.site)!.terms.get(rule)
}

/** Restores the latest backup. Afterwards it evicts the workloads whose tokens have returned or are gone, as an operator must. */
export async function restore(site: Site): Promise<void> {
  const backup = latest.get(site)!
  const rules = storedRulesOf(site)
  const before = rules.map(each => each.storedAt(Date.now()))
  const requested = [...backup.terms].map(([rule, terms]) => terms && rule.request(terms))
  const revived = backup.workloads.filter(each => each.eviction)
  const orphaned = workloadsOf(site).filter(each => !backup.workloads.includes(each))
  for (const each of revived) each.eviction!.enforcedMs = Infinity
  for (const each of orphaned) each.sidecar.mayExit = true

  const { stdout, isRepeated } = await site.runUntilDone('snapshot restore backup.tgz')
  const isEnforced = !stdout.includes('Not confirmed:')
  count(isEnforced ? 'restores enforced' : 'restores not enforced')
  const expectLine = (what: string, start: string, part = '') => {
    if (isRepeated) return
    if (stdout.split('\n').some(line => line.startsWith(start) && line.includes(part))) count(`${what} named by a restore`)
    else violation('a restore does not name what it changes', `${site.name}: no line "${start}" with "${part}"`)
  }
  for (const [i, rule] of rules.entries()) {
    rule.stored = requested[i]
    if (isEnforced) rule.confirm()
    const [former, restored] = [before[i], rule.storedAt(Date.now())]
    const isWider = restored && (!former || (former.isLimited && !restored.isLimited) || former.expiresMs < restored.expiresMs)
    if (isWider && rule instanceof ImportRule) expectLine('imports', 'Open again: restrictions', 'imported-services/')
    else if (isWider && rule instanceof PinRule) expectLine('pins', 'Open again: a certificate', rule.client.certificate.fingerprint)
    else if (isWider) expectLine(rule.isShare ? 'shares' : 'intentions', `Open again: ${rule.source} may call ${rule.service} `)
  }
  probeRules(rules, 'probes after a restore')
  for (const each of revived) {
    expectLine('tokens', 'Tokens that were deleted after the backup are valid again', each.accessor)
    await evict(each, 'accessor')
  }
  for (const each of orphaned) {
    expectLine('tokens', 'Deleted tokens', each.accessor)
    await evict(each, 'node')
  }
}
