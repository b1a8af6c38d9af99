/**
 * Computes the terms that an exporter sends to a peer (sharing/terms.ts) from the peer's effective access. They reveal no denial, route,
 * header value, JWT claim or other peer.
 */
import { differingItems } from '../../lib/collections/differing-items.ts'
import { sourcesFrom, type Access } from '../authorization/effective-access.ts'
import type { IntentionSource, ServiceIntentions } from '../config/intention-entry.ts'
import type { PeerLimit } from '../config/quotas.ts'
import { nameKey } from '../names/service-name.ts'
import type { DiscoveryChain } from '../routing/discovery-chain.ts'
import { expiryOf, hasExpired, wasDenied } from '../sharing/share-state.ts'
import { pathText } from '../sharing/shares.ts'
import { Grant, termsLimits, type Terms } from '../sharing/terms.ts'
import { allowingPermissions, PartnerAccess, type NameAccess } from './partner-access.ts'

export interface ExportedName {
  name: string
  protocol: string
  chain: DiscoveryChain | undefined
}

/** The intentions of a partition, as a list and by name. Entries and lists must be replaced, never modified. */
export interface Intentions {
  all: readonly ServiceIntentions[]
  get: (service: string) => ServiceIntentions | undefined
}

/** The grants of one exported name, and what they were computed from. */
interface NameGrants extends Omit<ExportedName, 'name'> {
  /** The lower-case names of the intentions that were read. */
  read: string[]
  grants: { json: string; bytes: number }[]
}

/** Computes the terms for one peer. The grants of a name are reused until its chain or one of the intentions behind them changes. */
export class OfferedTerms {
  readonly #peer: string
  #versions: readonly Version[] = []
  #names: readonly string[] = []
  readonly #byName = new Map<string, NameGrants>()

  constructor(peer: string) {
    this.#peer = peer
  }

  /** Returns the `Terms` as JSON. */
  json(exported: readonly ExportedName[], intentions: Intentions, limit: PeerLimit | undefined): string {
    const [names, versions] = [exported.map(each => each.name), intentions.all.map(versionOf)]
    const changed = new Set(
      differingItems(this.#versions, versions)
        .flat()
        .map(each => each.key),
    )
    for (const name of differingItems(this.#names, names)[0]) this.#byName.delete(name)
    const withExpired = intentions.all.filter((_, at) => versions[at]!.hasExpired)
    const expiries = expiriesOf(withExpired.flatMap(each => sourcesFrom(each, { peer: this.#peer })))
    let room = termsLimits.bytes - JSON.stringify(expiries).length - 1024
    const grants: string[] = []
    for (const each of exported) {
      let own = this.#byName.get(each.name)
      if (own?.protocol !== each.protocol || own.chain !== each.chain || own.read.some(key => changed.has(key)))
        this.#byName.set(each.name, (own = this.#compute(each, intentions)))
      for (const { json, bytes } of own.grants) if ((room -= bytes + 1) >= 0) grants.push(json)
    }
    this.#versions = versions
    this.#names = names
    const { peer: _name, ...peerLimits } = limit ?? {}
    const rest: Omit<Terms, 'grants'> = { expiries, ...(limit && { peerLimits }), ...(room < 0 && { isPartial: true }) }
    return `{"grants":[${grants.join()}],${JSON.stringify(rest).slice(1)}`
  }

  #compute({ name, protocol, chain }: ExportedName, { get }: Intentions): NameGrants {
    const read = new Set<string>()
    const intentions = (service: string) => {
      read.add(nameKey(service))
      return get(service)
    }
    // A share stays in the terms until a server has recorded its expiry, so that the importer does not mistake the expiry for a withdrawal.
    const access = new PartnerAccess({ intentions, protocol: () => protocol, chain: () => chain }, { nowMs: 0 })
    const grants = grantsOf(access.ofOrigin({ peer: this.#peer }, name), protocol).map(each => JSON.stringify(each))
    return { protocol, chain, read: [...read], grants: grants.map(json => ({ json, bytes: encoder.encode(json).length })) }
  }
}

const encoder = new TextEncoder()

/** Identifies an entry without referring to it, or each peer could keep another outdated copy of a large entry in memory. */
interface Version {
  key: string
  hasExpired: boolean
}

const versionsByEntry = new WeakMap<ServiceIntentions, Version>()
const newVersion = ({ name, sources }: ServiceIntentions): Version => ({ key: nameKey(name), hasExpired: sources.some(hasExpired) })
const versionOf = (entry: ServiceIntentions) => versionsByEntry.getOrInsertComputed(entry, newVersion)

function grantsOf(callers: readonly NameAccess[], protocol: string): Grant[] {
  return callers.filter(isGranted).map(each => ({
    service: each.name,
    protocol: Grant.shape.protocol.parse(protocol),
    caller: each.caller.name,
    requests: requestsOf(each.exact ?? commonRule(each)),
    dependsOnRoute: !each.exact || undefined,
    limits: each.limits,
    expiresAt: utc(each.expiresAt),
    exceptExpired: each.caller.name === '*' ? callers.filter(hasEndedByExpiry).map(({ caller }) => caller.name) : undefined,
  }))
}

/** A caller that only a wildcard allows gets no grant of its own, because its name may come from a denial. */
function isGranted({ caller, routes }: NameAccess): boolean {
  return routes.some(({ isOpen, rules }) => isOpen && rules.some(({ source }) => source?.name === caller.name))
}

/** True if the expiry of a share with this very caller refuses its calls. The peer has known that share, so its name reveals no denial. */
function hasEndedByExpiry({ caller, isOpen, routes }: NameAccess): boolean {
  const sources = isOpen ? [] : routes.flatMap(each => each.rules.flatMap(rule => rule.source ?? []))
  return sources.some(each => each.name === caller.name && hasExpired(each) && !wasDenied(each))
}

/** Returns a rule that limits the requests on all open routes, as the caller sends them, if there is one. */
function commonRule({ routes }: NameAccess): Access | undefined {
  const rules = routes
    .filter(each => each.isOpen)
    .map(({ rules: [first], atTarget, editsRequests }) => (first === atTarget && editsRequests ? undefined : first))
  return rules.every(each => each?.source?.destination === rules[0]?.source?.destination) ? rules[0] : undefined
}

function requestsOf(rule: Access | undefined): Grant['requests'] {
  if (rule?.requests !== 'some') return undefined
  const { jwt: ofEntry, audit } = rule.source!
  const requests = allowingPermissions(rule).map(({ http = {}, jwt = ofEntry }) => ({
    path: pathText(http) || undefined,
    methods: http.methods,
    needsHeader: Boolean(http.header?.length) || undefined,
    needsJwt: (jwt !== undefined && !audit) || undefined,
  }))
  return requests.length > 0 ? requests : [{ needsJwt: true }]
}

function expiriesOf(sources: readonly IntentionSource[]): string[] {
  return [...new Set(sources.filter(hasExpired).flatMap(each => utc(expiryOf(each)) ?? []))].sort().slice(-termsLimits.ended)
}

function utc(text: string | undefined): string | undefined {
  const ms = Date.parse(text ?? '')
  return Number.isNaN(ms) ? undefined : new Date(ms).toISOString().replace('.000Z', 'Z')
}
