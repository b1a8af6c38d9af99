/**
 * The campaign's model of who may call what. It knows only what the operator has asked for, and what the responses have reported.
 * A grant may admit calls from the moment it is requested until a later change of its rule is reported as enforced.
 */
import type { Path } from './calls.ts'
import { guestCallers, guestName, guestServices, type GuestClient } from './guests.ts'
import { callerNames, services, type Site } from './site.ts'

export interface Terms {
  /** Only /public and the paths below it are allowed. */
  isLimited: boolean
  expiresMs: number
}

export interface Grant extends Terms {
  requestedMs: number
  /** Infinite until its revocation or replacement is enforced. */
  revokedMs: number
}

export class Rule {
  readonly site: Site
  readonly service: string
  readonly caller: string
  /** A share with a caller of the peer, or else an intention for a local caller. */
  readonly isShare: boolean
  /** All grants that were ever requested. */
  readonly grants: Grant[] = []
  /** The grant that the server has stored, also after its expiry. */
  stored: Grant | undefined
  /** True for a share that `unshare` has closed while it was open. No restore opens it. */
  isRevoked = false

  constructor(site: Site, service: string, caller: string, isShare: boolean) {
    this.site = site
    this.service = service
    this.caller = caller
    this.isShare = isShare
  }

  /** The caller as commands write it. */
  get source(): string {
    return this.isShare ? `${this.caller}@${this.site.peer.name}` : this.caller
  }

  get name(): string {
    return `${this.source} => ${this.service}@${this.site.name}`
  }

  storedAt(ms: number): Grant | undefined {
    return this.stored && this.stored.expiresMs > ms ? this.stored : undefined
  }

  /** Call it before the request is sent, and assign the result to `stored` after the response. */
  request(terms: Terms): Grant {
    const grant = { ...terms, requestedMs: Date.now(), revokedMs: Infinity }
    this.grants.push(grant)
    this.isRevoked = false
    return grant
  }

  /** Records that the proxies enforce what is stored, so that no other grant admits a new call. */
  confirm(): void {
    for (const grant of this.grants) if (grant !== this.stored) grant.revokedMs = Math.min(grant.revokedMs, Date.now())
  }
}

/** The consent of `site` to the calls of its `caller` to a service of its peer. */
export class ImportRule extends Rule {
  constructor(site: Site, service: string, caller: string) {
    super(site, service, caller, false)
  }

  override get name(): string {
    return `${this.caller} => ${this.service}@${this.site.peer.name} (import)`
  }
}

class GuestShare extends Rule {
  override get source(): string {
    return `${this.caller}@${guestName}`
  }
}

/** The pin of one certificate of the guest. */
export class PinRule extends Rule {
  readonly client: GuestClient

  constructor(client: GuestClient) {
    super(client.site, '', client.service, false)
    this.client = client
  }

  override get name(): string {
    return `${this.client.name} => ${this.site.name} (pin)`
  }
}

const guestRules = new Map<Site, { shares: Rule[]; pins: PinRule[] }>()

export function guestRulesOf(site: Site): { shares: Rule[]; pins: PinRule[] } {
  if (!guestRules.has(site))
    guestRules.set(site, {
      shares: guestServices.flatMap(service => guestCallers.map(caller => new GuestShare(site, service, caller, true))),
      pins: site.guestClients.map(client => new PinRule(client)),
    })
  return guestRules.get(site)!
}

const imports = new Map<Site, ImportRule[]>()

export function importsOf(site: Site): ImportRule[] {
  if (!imports.has(site))
    imports.set(
      site,
      services.flatMap(service => callerNames.map(caller => new ImportRule(site, service, caller))),
    )
  return imports.get(site)!
}

/** All that the store of a site holds. */
export function storedRulesOf(site: Site): Rule[] {
  return [...rulesOf(site), ...importsOf(site), ...Object.values(guestRulesOf(site)).flat()]
}

/** A call needs a grant of each: that of the called site, and also the import of a calling peer or the pin of a guest. */
export function rulesOn(path: Path): Rule[] {
  const { from, site, service } = path
  if ('certificate' in from) return [ruleOf(path), guestRulesOf(site).pins.find(each => each.client === from)!]
  return [
    ruleOf(path),
    ...importsOf(from.site).filter(each => from.site !== site && each.service === service && each.caller === from.service),
  ]
}

const rules = new Map<Site, Rule[]>()

export function rulesOf(site: Site): Rule[] {
  const ofService = (service: string) =>
    callerNames.flatMap(caller => [true, false].map(isShare => new Rule(site, service, caller, isShare)))
  if (!rules.has(site)) rules.set(site, services.flatMap(ofService))
  return rules.get(site)!
}

export function ruleOf({ from, site, service }: Path): Rule {
  if ('certificate' in from) return guestRulesOf(site).shares.find(each => each.service === service && each.caller === from.service)!
  return rulesOf(site).find(each => each.service === service && each.caller === from.service && each.isShare === (from.site !== site))!
}
