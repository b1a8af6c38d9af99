/** Writes shares, intentions, imports and pins, and updates the model (policy.ts) from the access report of each response. A site makes one change at a time. */
import { accessHeader, readAccessHeader, type AccessReport } from '../../src/wire/sharing/access-report.ts'
import { sharesPath, type ShareResult } from '../../src/wire/sharing/shares.ts'
import { writeGuest } from './guests.ts'
import { count, note, violation } from './journal.ts'
import { guestRulesOf, ImportRule, importsOf, PinRule, rulesOf, rulesOn, storedRulesOf, type Rule, type Terms } from './policy.ts'
import { services, type ApiResponse, type Site } from './site.ts'
import { pathsTo, probe } from './traffic.ts'

const unlimited: Terms = { isLimited: false, expiresMs: Infinity }

/** The control of the campaign records the revocations of these rules as enforced, and does not send them. */
export const droppedRules = new Set<Rule>()

export async function grant(rule: Rule, { isLimited = false, seconds = Infinity } = {}): Promise<void> {
  const requested = rule.request({ ...unlimited, isLimited })
  let report: AccessReport | undefined
  if (rule.isShare) {
    const terms = { Replace: true, Paths: isLimited ? ['/public'] : [], TTL: seconds < Infinity ? `${seconds}s` : undefined }
    const result = await writeShare(rule.site, 'PUT', { Services: [rule.service], Callers: [rule.source], ...terms })
    requested.expiresMs = expiryOf(result, seconds)
    report = result.Access
  } else if (rule instanceof PinRule) report = await writePins(rule, true)
  else report = await (rule instanceof ImportRule ? writeImports(rule, true) : writeIntention(rule, 'allow'))
  rule.stored = requested
  record(`grant ${rule.name}${isLimited ? ' on /public' : ''}${seconds < Infinity ? ` for ${seconds}s` : ''}`, [rule], report)
}

/** Renews an expired share, which keeps its paths. */
export async function renew(rule: Rule, seconds: number): Promise<void> {
  const requested = rule.request({ ...unlimited, isLimited: rule.stored!.isLimited })
  const { stdout } = await rule.site.runUntilDone(`share ${rule.service} --with ${rule.source} --for ${seconds}s --format json`)
  const result = JSON.parse(stdout) as ShareResult
  requested.expiresMs = expiryOf(result, seconds)
  rule.stored = requested
  record(`renew ${rule.name}`, [rule], result.Access)
}

export async function revoke(rule: Rule): Promise<void> {
  if (droppedRules.has(rule)) return revoked([rule], { IsEnforced: true, Confirmed: 0, Unconfirmed: [], Open: [], Omitted: 0 })
  if (rule instanceof ImportRule) return revoked([rule], await writeImports(rule, false))
  if (rule instanceof PinRule) return revoked([rule], await writePins(rule, false))
  if (!rule.isShare) return revoked([rule], await writeIntention(rule, 'deny'))
  revoked([rule], (await writeShare(rule.site, 'DELETE', { Services: [rule.service], Callers: [rule.source] })).Access)
}

/** Revokes all shares of a service by the command, whose exit code must agree with its report. */
export async function unsharePeer(site: Site, service: string): Promise<void> {
  const command = `unshare ${service} --peer ${site.peer.name} --format json`
  const { code, Diff, Access } = await site.retry(command, async () => {
    const { code, stdout } = await site.run(command)
    return { code, ...(JSON.parse(stdout) as ShareResult) }
  })
  if (Access && code !== (Access.IsEnforced && Diff.length > 0 ? 0 : 1))
    violation('wrong exit code', `${command}: ${code} with ${JSON.stringify(Access)}`)
  const shares = rulesOf(site).filter(each => each.isShare && each.service === service)
  revoked(shares, Access)
}

/** Sends a call on each path of these rules at once, because a late proxy shows best right after the report. The checker sees what arrives. */
export function probeRules(rules: readonly Rule[], counter: string): void {
  const { site } = rules[0]!
  for (const path of [site, site.peer].flatMap(pathsTo).filter(each => rulesOn(each).some(rule => rules.includes(rule)))) {
    count(counter)
    void probe(path, '/public/x')
  }
}

/** Writes a rule for a caller that does not exist, until every proxy of the site confirms it. They then enforce all earlier changes, too. */
export async function confirmAll(site: Site): Promise<void> {
  await site.retry('all proxies confirm a change', async () => {
    const Sources = [{ Name: `nobody-${Date.now()}`, Peer: site.peer.name, Action: 'deny' }]
    const report = reportIn(await site.api('PUT', '/v1/config', { Kind: 'service-intentions', Name: '*', Sources }))
    const proxies = site.members.length + 1
    if (report?.Confirmed !== proxies) throw new Error(`of ${proxies} proxies: ${JSON.stringify(report)}`)
    return true
  })
  note(`${site.name}: all proxies have confirmed`)
  for (const rule of storedRulesOf(site)) rule.confirm()
  for (const { eviction } of site.instances) if (eviction) eviction.enforcedMs = Math.min(eviction.enforcedMs, Date.now())
}

function revoked(rules: Rule[], report: AccessReport | undefined): void {
  for (const rule of rules) {
    rule.isRevoked ||= rule.isShare && rule.storedAt(Date.now()) !== undefined
    rule.stored = undefined
  }
  record(`revoke ${rules.map(each => each.name).join(', ')}`, rules, report)
  count(`revocations ${verdictOf(report)}`)
  probeRules(rules, isFinal(report) ? 'probes after an enforced revocation' : 'probes after another revocation')
}

/** A request that changes nothing has no report, and promises nothing. */
function record(what: string, rules: Rule[], report: AccessReport | undefined): void {
  if (isFinal(report)) for (const rule of rules) rule.confirm()
  const details = report ? [`confirmed by ${report.Confirmed}`, ...report.Unconfirmed.map(each => each.Text)] : []
  note([`${what}: ${verdictOf(report)}`, ...details].join('; '))
}

function verdictOf(report: AccessReport | undefined): string {
  if (!report) return 'without a report'
  return isFinal(report) ? 'enforced' : 'not enforced'
}

/** A proxy that is named as unconfirmed may serve by its former rules later, such as after a restart from its cache. */
export function isFinal(report: AccessReport | undefined): boolean {
  return report?.IsEnforced === true && report.Unconfirmed.length === 0
}

/** The expiry that the response names. It cannot be later than `seconds` from now. */
function expiryOf({ Diff }: ShareResult, seconds: number): number {
  const named = /^\+ .*until ([^)]+)\)$/m.exec(Diff.join('\n'))?.[1]
  return Math.min(named ? Date.parse(named) : Infinity, Date.now() + seconds * 1000)
}

async function writeShare(site: Site, method: string, body: object): Promise<ShareResult> {
  return (await site.retry(`${method} ${JSON.stringify(body)}`, () => site.api<ShareResult>(method, sharesPath, body))).json
}

async function writeIntention({ site, caller, service }: Rule, Action: string): Promise<AccessReport | undefined> {
  const path = `/v1/connect/intentions/exact?source=${caller}&destination=${service}`
  return reportIn(await site.retry(path, () => site.api('PUT', path, { Action })))
}

/** Writes the whole entry: the imports of the model, with one changed. */
async function writeImports(changed: ImportRule, isAllowed: boolean): Promise<AccessReport | undefined> {
  const { site } = changed
  const allowed = importsOf(site).filter(each => (each === changed ? isAllowed : each.stored))
  const Services = services.map(Name => ({ Name, Callers: allowed.filter(each => each.service === Name).map(each => each.caller) }))
  const entry = { Kind: 'imported-services', Name: site.peer.name, Services }
  return reportIn(await site.retry(`PUT ${JSON.stringify(entry)}`, () => site.api('PUT', '/v1/config', entry)))
}

function writePins(changed: PinRule, isPinned: boolean): Promise<AccessReport | undefined> {
  const pins = guestRulesOf(changed.site).pins.filter(each => (each === changed ? isPinned : each.stored))
  return writeGuest(
    changed.site,
    pins.map(each => each.client),
  )
}

function reportIn({ headers }: ApiResponse<unknown>): AccessReport | undefined {
  return readAccessHeader(String(headers[accessHeader.toLowerCase()]))
}
