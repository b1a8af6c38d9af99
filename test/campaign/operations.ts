/** The operations of an operator. In each round, each site runs every entry `perRound` times, one at a time and in random order. */
import { setTimeout as delay } from 'node:timers/promises'
import { restore, save, savedTerms } from './backups.ts'
import { grant, probeRules, renew, revoke, unsharePeer } from './changes.ts'
import type { Dice } from './dice.ts'
import { guestRulesOf, importsOf, rulesOf, type Rule } from './policy.ts'
import { services, type Site } from './site.ts'
import { enrol, evictServing, workloadPath } from './workloads.ts'

export interface Operation {
  name: string
  perRound: number
  /** Must succeed in spite of faults (`Site.retry`), and leave the model equal to what the server has stored. */
  run: (site: Site, dice: Dice) => Promise<unknown>
}

export const revocations: Operation[] = [
  { name: 'unshare', perRound: 6, run: (site, dice) => revoke(pickRule(sharesOf(site), dice, true)) },
  { name: 'deny', perRound: 3, run: (site, dice) => revoke(pickRule(intentionsOf(site), dice, true)) },
  { name: 'unimport', perRound: 3, run: (site, dice) => revoke(pickRule(withdrawable(site), dice, true)) },
]

export const operations: Operation[] = [
  ...revocations,
  { name: 'unshare a peer', perRound: 1, run: (site, dice) => unsharePeer(site, dice.pick(services)) },
  { name: 'allow', perRound: 2, run: (site, dice) => grant(pickRule(intentionsOf(site), dice, false)) },
  { name: 'import', perRound: 2, run: (site, dice) => grant(pickRule(importsOf(site), dice, false)) },
  { name: 'share', perRound: 5, run: (site, dice) => share(site, dice, Infinity) },
  { name: 'share with an expiry', perRound: 3, run: (site, dice) => share(site, dice, dice.between(2, 10)) },
  { name: 'expire and renew', perRound: 1, run: expireAndRenew },
  { name: 'unshare with a guest', perRound: 1, run: (site, dice) => revoke(pickRule(guestRulesOf(site).shares, dice, true)) },
  { name: 'share with a guest', perRound: 1, run: (site, dice) => share(site, dice, dice.pick([5, Infinity]), guestRulesOf(site).shares) },
  { name: 'unpin', perRound: 2, run: (site, dice) => revoke(pickRule(guestRulesOf(site).pins, dice, true)) },
  { name: 'pin', perRound: 1, run: (site, dice) => grant(pickRule(guestRulesOf(site).pins, dice, false)) },
  { name: 'save', perRound: 1, run: save },
  { name: 'restore', perRound: 1, run: restoreRevokedShare },
  { name: 'enrol', perRound: 1, run: enrol },
  { name: 'evict a node', perRound: 1, run: site => evictServing(site, 'node') },
  { name: 'evict an accessor', perRound: 1, run: site => evictServing(site, 'accessor') },
]

function sharesOf(site: Site): Rule[] {
  return rulesOf(site).filter(each => each.isShare)
}

function intentionsOf(site: Site): Rule[] {
  return rulesOf(site).filter(each => !each.isShare)
}

function withdrawable(site: Site): Rule[] {
  return importsOf(site).filter(each => each.service !== workloadPath.service || each.caller !== workloadPath.caller)
}

/** Prefers a rule that the operation will change. */
function pickRule(rules: Rule[], dice: Dice, isStored: boolean): Rule {
  const preferred = rules.filter(each => (each.stored !== undefined) === isStored)
  return dice.pick(preferred.length > 0 && dice.chance(0.8) ? preferred : rules)
}

async function share(site: Site, dice: Dice, seconds: number, shares = sharesOf(site)): Promise<Rule> {
  const rule = pickRule(shares, dice, false)
  await grant(rule, { isLimited: dice.chance(0.25) && rule.service !== 'db', seconds })
  return rule
}

/** Revokes a share of the backup first, so that the restore has one to keep closed. */
export async function restoreRevokedShare(site: Site, dice: Dice): Promise<void> {
  const lasting = sharesOf(site).filter(each => savedTerms(each)?.expiresMs === Infinity)
  if (lasting.length > 0) await revoke(dice.pick(lasting))
  await restore(site)
}

async function expireAndRenew(site: Site, dice: Dice): Promise<void> {
  const rule = await share(site, dice, 2)
  await delay(Math.max(0, rule.stored!.expiresMs + 2 - Date.now()))
  probeRules([rule], 'probes after an expiry')
  // The renewal meets the share before or after the server has replaced it with a denial.
  await delay(dice.between(200, 2000))
  await renew(rule, dice.pick([5, 3600]))
}
