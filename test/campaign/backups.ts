/**
 * Saves and restores snapshots. The model returns to the backup, except for revoked shares, pins and tokens. The output of the restore must
 * name all access that returns, and the shares that stay closed.
 */
import { probeRules } from './changes.ts'
import { count, violation } from './journal.ts'
import { ImportRule, PinRule, storedRulesOf, type Rule, type Terms } from './policy.ts'
import type { Site } from './site.ts'

const latest = new Map<Site, Map<Rule, Terms | undefined>>()

export async function save(site: Site): Promise<void> {
  await site.runUntilDone('snapshot save backup.tgz')
  latest.set(site, new Map(storedRulesOf(site).map(each => [each, each.stored])))
}

export function savedTerms(rule: Rule): Terms | undefined {
  return latest.get(rule.site)!.get(rule)
}

export async function restore(site: Site): Promise<void> {
  const rules = storedRulesOf(site).filter(each => !(each instanceof PinRule))
  const before = rules.map(each => each.storedAt(Date.now()))
  const requested = rules.map(rule => (rule.isRevoked || !savedTerms(rule) ? undefined : rule.request(savedTerms(rule)!)))

  const { stdout, isRepeated } = await site.runUntilDone('snapshot restore backup.tgz')
  const isEnforced = !stdout.includes('Not confirmed:')
  count(isEnforced ? 'restores enforced' : 'restores not enforced')
  const expectLine = (what: string, start: string, part = '') => {
    if (isRepeated) return
    if (stdout.split('\n').some(line => line.startsWith(start) && line.includes(part))) count(`${what} named by a restore`)
    else violation('a restore does not name what it changes', `${site.name}: no line "${start}" with "${part}"`)
  }
  for (const [i, rule] of rules.entries()) {
    const closedLine = `Stays closed: ${rule.service} for ${rule.source}.`
    // Only the server knows whether a share that expired during its revocation was still open.
    rule.stored = stdout.includes(closedLine) ? undefined : requested[i]
    if (isEnforced) rule.confirm()
    if (rule.isRevoked && savedTerms(rule)?.expiresMs === Infinity) expectLine('revoked shares', closedLine)
    const [former, restored] = [before[i], rule.storedAt(Date.now())]
    const isWider = restored && (!former || (former.isLimited && !restored.isLimited) || former.expiresMs < restored.expiresMs)
    if (isWider && rule instanceof ImportRule) expectLine('imports', 'Open again: restrictions', 'imported-services/')
    else if (isWider) expectLine(rule.isShare ? 'shares' : 'intentions', `Open again: ${rule.source} may call ${rule.service} `)
  }
  probeRules(storedRulesOf(site), 'probes after a restore')
}
